//! `backup get`: prints keys as they were at an earlier time or revision.

use ferrite_backup::Storage;
use ferrite_backup::view::{self, Selection};
use ferrite_cli::flags::ParsedFlags;
use ferrite_client::pb::{RangeResponse, ResponseHeader};

use super::{history, print, report_damage, target};
use crate::error::Failure;
use crate::printer::parse_format;

pub(super) async fn run(storage: Storage, values: &ParsedFlags, key: &[u8]) -> Result<(), Failure> {
    let form = parse_format(&values.text("write-out"))?;
    let target = target(values)?;
    let key = bytes::Bytes::copy_from_slice(key);
    let selection = match values.bool("prefix") {
        true => Selection::Prefix(key),
        false => Selection::Key(key),
    };
    let mut history = history(storage, values).await?;
    let chosen = history.choose(target).await?;
    let keys = view::keys_at(&mut history, &chosen, &selection).await?;
    report_damage(&history);
    let count = keys.len();
    let limit = match usize::try_from(values.uint("limit")) {
        Ok(0) | Err(_) => count,
        Ok(limit) => limit.min(count),
    };
    let style = print::Style {
        hex: values.bool("hex"),
        keys_only: values.bool("keys-only"),
        values_only: values.bool("print-value-only"),
    };
    let kvs = keys.into_values().take(limit).map(|mut kv| {
        if style.keys_only {
            kv.value.clear();
        }
        kv
    });
    let response = RangeResponse {
        header: Some(ResponseHeader {
            cluster_id: chosen.cluster_id,
            revision: chosen.revision,
            ..Default::default()
        }),
        kvs: kvs.collect(),
        more: limit < count,
        count: i64::try_from(count).unwrap_or(i64::MAX),
    };
    print::keys(form, style, &response)
}
