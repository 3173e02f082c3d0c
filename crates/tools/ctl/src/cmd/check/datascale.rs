//! `check datascale`: measures how much memory a member needs for a given number of keys.

use ferrite_cli::program::Invocation;
use ferrite_client::tls::ClientTls;

use super::bar::Bar;
use super::load::{KeyValueSpec, Pace};
use super::memory::resident_bytes;
use super::{clients, compact, defrag, delete, load, print_errors, require_empty, size};
use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

const KEY_BYTES: usize = 512;
const VALUE_BYTES: usize = 512;

/// Number of pairs and of clients for each load size.
const LOADS: [(u64, usize); 4] = [
    (10_000, 50),
    (100_000, 200),
    (1_000_000, 500),
    (3_000_000, 1000),
];

/// `check datascale`.
pub async fn datascale(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let values = &session.values;
    let (pairs, count) = LOADS[size(&values.text("load"))?];
    let prefix = values.text("prefix");
    let clients = clients(session, count).await?;
    let members = session.members().await?;
    let (Some(client), Some(endpoint)) = (clients.first().cloned(), members.first()) else {
        return Err(Failure::new(exit::ERROR, "no endpoint"));
    };
    let command = format!("etcdctl del --prefix {prefix}");
    require_empty(&client, &prefix, &command).await?;
    let tls = session.http_tls()?;
    let before = memory(endpoint, tls.as_deref(), "before").await?;
    console::line(&format!(
        "Start data scale check for work load [{pairs} key-value pairs, {} bytes per key-value, {count} concurrent clients].",
        KEY_BYTES + VALUE_BYTES
    ));
    let shape = KeyValueSpec {
        prefix: prefix.clone(),
        key_bytes: KEY_BYTES,
        value_bytes: VALUE_BYTES,
    };
    let mut bar = Bar::new(pairs);
    let never = std::future::pending();
    let stats = load::run(clients, &shape, Pace::Count(pairs), never, || bar.step()).await;
    bar.end();
    let after = memory(endpoint, tls.as_deref(), "after").await?;
    let revision = delete(&client, &prefix).await?;
    if values.bool("auto-compact") {
        compact(&client, revision).await?;
    }
    if values.bool("auto-defrag") {
        defrag(session).await?;
    }
    if !stats.errors.is_empty() {
        print_errors(&stats);
        return Err(Failure::silent(exit::ERROR));
    }
    console::line(&format!(
        "PASS: Approximate system memory used : {:.2} MB.",
        (after - before) / (1024.0 * 1024.0)
    ));
    Ok(())
}

async fn memory(endpoint: &str, tls: Option<&ClientTls>, when: &str) -> Result<f64, Failure> {
    resident_bytes(endpoint, tls).await.map_err(|error| {
        console::line(&error);
        console::line(&format!(
            "FAIL: Could not read process_resident_memory_bytes {when} the put operations."
        ));
        Failure::silent(exit::ERROR)
    })
}
