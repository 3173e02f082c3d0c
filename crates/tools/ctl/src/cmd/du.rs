//! `du`: lists what fills the database, by prefix.

use ferrite_cli::program::Invocation;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_cli::usage::{self, Report};
use ferrite_client::{ServerError, insight};
use prost::Message as _;

use crate::console;
use crate::exit::Failure;
use crate::output::OutputFormat;
use crate::session::Session;

/// `du`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let prefix = match &call.words[..] {
        [] => &[][..],
        [prefix] => prefix,
        _ => return Err(Failure::args("du command accepts at most one prefix")),
    };
    let request = usage::request(&call.values, prefix).map_err(Failure::args)?;
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let mut progress = Progress::new("reading keys", Unit::Count, None);
    let found = insight::usage(&client, request, |keys| progress.set(keys)).await;
    drop(progress);
    let found = found.map_err(|status| match ServerError::PermissionDenied.is(&status) {
        true => Failure {
            hint: Some("du shows keys. Name a prefix that this user may read.".to_owned()),
            ..status.into()
        },
        false => status.into(),
    })?;
    let report = Report {
        response: &found.response,
        has_history: found.has_history,
    };
    console::out(&match session.printer.form {
        OutputFormat::Simple => report.simple().into_bytes(),
        OutputFormat::Table => report.table(console::width()).into_bytes(),
        OutputFormat::Json => report.json().into_bytes(),
        OutputFormat::Fields => report.fields().into_bytes(),
        OutputFormat::Protobuf => found.response.encode_to_vec(),
    });
    if !found.has_history {
        console::err(
            "Note: history is not available from etcd or through a proxy, so only current values were counted. \
             \"etcdutl du\" shows the history in a snapshot.",
        );
    }
    Ok(())
}
