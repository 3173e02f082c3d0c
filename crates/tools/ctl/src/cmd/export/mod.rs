//! `export` and `import`: save keys as text, and load them.

mod format;
mod import;

pub use import::import;

use ferrite_cli::program::Invocation;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_client::{Pages, pb};

use crate::console;
use crate::exit::Failure;
use crate::session::Session;

/// `export`.
pub async fn export(call: &Invocation) -> Result<(), Failure> {
    let (key, range_end) = super::key_or_prefix(call, "export")?;
    let session = &Session::open(call)?;
    if session.values.text("write-out") != "simple" {
        return Err(Failure::args(
            "export has one format; \"get\" has --write-out",
        ));
    }
    let client = session.client().await?;
    let mut pages = Pages::new(pb::RangeRequest {
        key,
        range_end,
        revision: call.values.int("rev"),
        ..Default::default()
    });
    let mut out = format!("{}\n", format::BEGIN).into_bytes();
    let (mut progress, mut keys, mut leased) = (None, 0, 0);
    while let Some(page) = pages.next(&client).await? {
        if pages.request.revision <= 0 {
            pages.request.revision = page.header.unwrap_or_default().revision;
        }
        for pair in &page.kvs {
            format::put_pair(&pair.key, &pair.value, &mut out);
            (keys, leased) = (keys + 1, leased + usize::from(pair.lease != 0));
        }
        console::out(&out);
        out.clear();
        let total = u64::try_from(page.count).ok();
        (progress.get_or_insert_with(|| Progress::new("exporting", Unit::Count, total))).set(keys);
    }
    drop(progress);
    console::line(format::END);
    console::err(&format!(
        "Exported {} at revision {}.",
        count(keys),
        pages.request.revision
    ));
    if leased > 0 {
        console::err(&format!(
            "Warning: an export has no leases. After an import, {leased} of these keys would not end with their lease."
        ));
    }
    Ok(())
}

fn count(keys: u64) -> String {
    format!("{keys} {}", if keys == 1 { "key" } else { "keys" })
}
