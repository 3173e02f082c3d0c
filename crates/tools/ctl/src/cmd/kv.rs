//! `put`, `get`, `del` and `compaction`. `txn` uses the request builders of the first three.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use ferrite_cli::program::Invocation;
use ferrite_client::pb::range_request::{SortOrder, SortTarget};
use ferrite_client::{pb, prefix_end};

use super::{Words, one_word, serializable};
use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::{parse_int, quote};
use crate::output::{OutputFormat, kubernetes};
use crate::session::Session;
use ferrite_cli::flags::ParsedFlags;

/// How long `del` waits before it deletes a range, so that the user can still interrupt it.
const DELETE_WARNING: Duration = Duration::from_secs(2);
const PUT_NEEDS: &str = "put command needs 1 argument and input from stdin or 2 arguments";
const GET_NEEDS: &str =
    "get command needs one argument as key and an optional argument as range_end";
const DEL_NEEDS: &str =
    "del command needs one argument as key and an optional argument as range_end";
const PREFIX_OR_FROM: &str =
    "`--prefix` and `--from-key` cannot be set at the same time, choose one";
const TOO_MANY: &str =
    "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";

/// Builds the range from a key, an optional end, `--prefix` and `--from-key`.
fn range(
    values: &ParsedFlags,
    key: &[u8],
    end: Option<&Vec<u8>>,
) -> Result<(Bytes, Bytes), Failure> {
    let (prefix, from_key) = (values.bool("prefix"), values.bool("from-key"));
    if let Some(end) = end {
        if prefix || from_key {
            return Err(Failure::args(TOO_MANY));
        }
        return Ok((Bytes::copy_from_slice(key), Bytes::copy_from_slice(end)));
    }
    if !prefix && !from_key {
        return Ok((Bytes::copy_from_slice(key), Bytes::new()));
    }
    if key.is_empty() {
        return Ok((Bytes::from_static(b"\0"), Bytes::from_static(b"\0")));
    }
    let end = if prefix {
        prefix_end(key)
    } else {
        Bytes::from_static(b"\0")
    };
    Ok((Bytes::copy_from_slice(key), end))
}

/// Builds the request of a `put`. The value is read from `stdin` if the arguments do not contain it.
pub fn put_request(
    values: &ParsedFlags,
    words: &Words,
    stdin: &mut dyn Read,
) -> Result<pb::PutRequest, Failure> {
    let Some(key) = words.first() else {
        return Err(Failure::args(PUT_NEEDS));
    };
    let ignore_value = values.bool("ignore-value");
    if ignore_value && words.len() > 1 {
        return Err(Failure::args(
            "put command needs only 1 argument when 'ignore-value' is set",
        ));
    }
    if words.len() > 2 {
        return Err(Failure::args(format!(
            "put command takes a key and one value, but got {} arguments; put a value with spaces in quotes",
            words.len()
        )));
    }
    let value = match words.get(1) {
        _ if ignore_value => Vec::new(),
        Some(value) => value.clone(),
        None => {
            let mut value = Vec::new();
            match stdin.read_to_end(&mut value) {
                Ok(count) if count > 0 => value,
                _ => return Err(Failure::args(PUT_NEEDS)),
            }
        }
    };
    let lease = parse_int(&values.text("lease"), 16)
        .map_err(|e| Failure::args(format!("bad lease ID ({e}), expecting ID in Hex")))?;
    Ok(pb::PutRequest {
        key: key.clone().into(),
        value: value.into(),
        lease,
        prev_kv: values.bool("prev-kv"),
        ignore_value,
        ignore_lease: values.bool("ignore-lease"),
    })
}

/// `put`.
pub async fn put(call: &Invocation) -> Result<(), Failure> {
    let request = put_request(&call.values, &call.words, &mut console::stdin())?;
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let response = client.kv().put(request).await?;
    session.printer.put(response.get_ref())
}

/// Builds the request of a `get`.
pub fn get_request(values: &ParsedFlags, words: &Words) -> Result<pb::RangeRequest, Failure> {
    let ([key] | [key, _]) = words else {
        return Err(Failure::args(GET_NEEDS));
    };
    if values.bool("prefix") && values.bool("from-key") {
        return Err(Failure::args(PREFIX_OR_FROM));
    }
    let (keys_only, count_only) = (values.bool("keys-only"), values.bool("count-only"));
    if keys_only && count_only {
        return Err(Failure::args(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let serializable = serializable(&values.text("consistency"))?;
    let (key, range_end) = range(values, key, words.get(1))?;
    let order = values.text("order");
    let mut sort_order = match order.to_uppercase().as_str() {
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        "" => SortOrder::None,
        _ => {
            return Err(Failure::new(
                exit::BAD_FEATURE,
                format!("bad sort order {order}"),
            ));
        }
    };
    let target = values.text("sort-by");
    let sort_target = match target.to_uppercase().as_str() {
        "CREATE" => SortTarget::Create,
        "KEY" | "" => SortTarget::Key,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => {
            return Err(Failure::new(
                exit::BAD_FEATURE,
                format!("bad sort target {target}"),
            ));
        }
    };
    if sort_target == SortTarget::Key && sort_order == SortOrder::Ascend {
        // The server returns keys in this order anyway. If the request named it, the server would sort the whole range.
        sort_order = SortOrder::None;
    }
    let positive = |name: &str| values.int(name).max(0);
    for (low, high, names) in [
        ("min-create-rev", "max-create-rev", "CreateRev"),
        ("min-mod-rev", "max-mod-rev", "ModRev"),
    ] {
        let (low, high) = (values.int(low), values.int(high));
        if high > 0 && low > high {
            return Err(Failure::new(
                exit::BAD_FEATURE,
                format!("getMin{names}(={low}) > getMax{names}(={high})"),
            ));
        }
    }
    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: values.int("limit"),
        revision: positive("rev"),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only,
        count_only,
        min_mod_revision: positive("min-mod-rev"),
        max_mod_revision: positive("max-mod-rev"),
        min_create_revision: positive("min-create-rev"),
        max_create_revision: positive("max-create-rev"),
    })
}

/// `get`.
pub async fn get(call: &Invocation) -> Result<(), Failure> {
    let request = get_request(&call.values, &call.words)?;
    let session = &Session::open(call)?;
    let style = kubernetes::Style::from_flags(&session.values, session.printer)?;
    let client = session.client().await?;
    let response = if session.values.bool("stream") {
        get_stream(session, &client, request).await?
    } else {
        client.kv().range(request).await?.into_inner()
    };
    let form = session.printer.form;
    if session.values.bool("count-only") && form != OutputFormat::Fields {
        return Err(Failure::args(
            "--count-only is only for `--write-out=fields`",
        ));
    }
    let mut printer = session.printer;
    if session.values.bool("print-value-only") {
        if form != OutputFormat::Simple {
            return Err(Failure::args(
                "print-value-only is only for `--write-out=simple`",
            ));
        }
        printer.value_only = true;
    }
    let Some(style) = style else {
        return printer.get(&response);
    };
    for pair in &response.kvs {
        console::out(style.document(pair).as_bytes());
    }
    Ok(())
}

/// Receives a range in chunks and joins them.
async fn get_stream(
    session: &Session,
    client: &ferrite_client::Client,
    request: pb::RangeRequest,
) -> Result<pb::RangeResponse, Failure> {
    let receive = async {
        let mut whole = pb::RangeResponse::default();
        let mut stream = client.kv().range_stream(request).await?.into_inner();
        while let Some(piece) = stream.message().await? {
            if let Some(piece) = piece.range_response {
                whole.kvs.extend(piece.kvs);
                whole.header = piece.header.or(whole.header);
                whole.more |= piece.more;
                if piece.count != 0 {
                    whole.count = piece.count;
                }
            }
        }
        Ok::<_, ferrite_client::Status>(whole)
    };
    match tokio::time::timeout(session.command_timeout(), receive).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(Failure::new(exit::ERROR, "context deadline exceeded")),
    }
}

/// Builds the request of a `del`. If the arguments name a range end without `--range`, first prints a warning and
/// waits.
pub fn del_request(values: &ParsedFlags, words: &Words) -> Result<pb::DeleteRangeRequest, Failure> {
    let (key, end) = match words {
        [key] => (key, None),
        [key, end] => (key, Some(end)),
        _ => return Err(Failure::args(DEL_NEEDS)),
    };
    if values.bool("prefix") && values.bool("from-key") {
        return Err(Failure::args(PREFIX_OR_FROM));
    }
    let (first, range_end) = range(values, key, end)?;
    if let Some(end) = end
        && !values.bool("range")
    {
        console::err(&format!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. You can provide `--range` flag to avoid the delay.",
            quote(key),
            quote(end)
        ));
        std::thread::sleep(DELETE_WARNING);
    }
    Ok(pb::DeleteRangeRequest {
        key: first,
        range_end,
        prev_kv: values.bool("prev-kv"),
    })
}

/// `del`.
pub async fn del(call: &Invocation) -> Result<(), Failure> {
    let request = del_request(&call.values, &call.words)?;
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let response = client.kv().delete_range(request).await?;
    session.printer.del(response.get_ref())
}

/// `compaction`.
pub async fn compaction(call: &Invocation) -> Result<(), Failure> {
    let revision = one_word(&call.words, "compaction command needs 1 argument")?;
    let revision = parse_int(&revision, 10).map_err(|e| Failure::new(exit::ERROR, e))?;
    let request = pb::CompactionRequest {
        revision,
        physical: call.values.bool("physical"),
    };
    let session = &Session::open(call)?;
    let client = session.client().await?;
    client.kv().compact(request).await?;
    console::line(&format!("compacted revision {}", request.revision));
    Ok(())
}
