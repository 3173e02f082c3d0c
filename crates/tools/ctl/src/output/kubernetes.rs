//! `get --kubernetes`: a stream of YAML documents, one for each key.

use ferrite_cli::flags::ParsedFlags;
use ferrite_kubernetes::{Object, bytes_as_yaml, masked_as_yaml};
use ferrite_proto::mvccpb::KeyValue;

use super::{OutputFormat, Printer};
use crate::exit::Failure;
use crate::go_text::quote;

/// The comment of a document in which something is masked.
const MASKED: &str = "# --show-secrets shows what is masked.\n";

/// What the documents contain.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    shows_keys: bool,
    shows_secrets: bool,
}

impl Style {
    /// Returns `None` without `--kubernetes`.
    pub fn from_flags(values: &ParsedFlags, printer: Printer) -> Result<Option<Self>, Failure> {
        let shows_secrets = values.bool("show-secrets");
        if !values.bool("kubernetes") {
            return match shows_secrets {
                true => Err(Failure::args("`--show-secrets` is only for `--kubernetes`")),
                false => Ok(None),
            };
        }
        if printer.form != OutputFormat::Simple || printer.hex || values.bool("keys-only") {
            return Err(Failure::args(
                "`--kubernetes` prints values as YAML: it cannot be combined with `--write-out`, `--hex` or `--keys-only`",
            ));
        }
        Ok(Some(Self {
            shows_keys: !values.bool("print-value-only"),
            shows_secrets,
        }))
    }

    /// Returns the document of a key. A value that is no object becomes a string, unless it may be a Secret.
    pub fn document(self, pair: &KeyValue) -> String {
        let mut text = "---\n".to_owned();
        if self.shows_keys {
            text += &format!("# {}\n", quote(&pair.key));
        }
        let Some(mut object) = Object::read(&pair.value) else {
            return match masked_as_yaml(&pair.key, &pair.value).filter(|_| !self.shows_secrets) {
                Some(masked) => text + MASKED + &masked,
                None => text + &bytes_as_yaml(&pair.value),
            };
        };
        object.set_revision(pair.mod_revision);
        if !self.shows_secrets && object.mask_secret() {
            text += MASKED;
        }
        text + &object.yaml()
    }
}
