//! The views of what fills the database and of who loads it.

use ferrite_testkit::calls::put;
use ferrite_testkit::{Client, Cluster, ServerKind};
use serde_json::json;

use crate::chromium::Browser;
use crate::support::{Console, three_members};

const HOSTILE: &str = "/<img src=x>\u{202e}/";

async fn fill(client: &Client) {
    let value = "x".repeat(10_000);
    for number in 0..60 {
        put(client, &format!("/app/pods/{number}"), &value).await;
    }
    for _ in 0..30 {
        put(client, "/app/lock", &value).await;
    }
    put(client, &format!("{HOSTILE}a"), &value).await;
}

/// Selects the last hour, in which the requests of a test remain however slow the machine is.
pub async fn select_the_hour(browser: &mut Browser) {
    let choice = "document.querySelector('[aria-label=Period]')";
    browser
        .until(&format!(
            "Object.assign({choice}, {{ value: 'hour' }}).dispatchEvent(new Event('change'))"
        ))
        .await;
}

/// Returns a script for the text of a table's first row.
fn first_row(table: &str) -> String {
    format!("document.querySelector('[data-table={table}] tbody tr').innerText")
}

/// The console is connected to the member that runs etcd, and finds the others.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, chromium"]
async fn the_map_and_the_load_name_the_heaviest_prefix() {
    let cluster = three_members().await;
    fill(&cluster.client(0)).await;
    let mut console = Console::start(&cluster.endpoints()[2..], &[]);
    let mut browser = Browser::start().await;
    browser.look(1200, 800, false).await;
    browser.open(&format!("{}#load", console.address())).await;

    browser
        .shows(&format!(
            "{} runs etcd, which does not record its load.",
            cluster.member(2).name()
        ))
        .await;
    select_the_hour(&mut browser).await;
    let client = format!(
        r"/^127.0.0.1:\d+\n.*at {}\s+\/app\/pods\//",
        cluster.member(0).name()
    );
    browser
        .until(&format!("{client}.test({})", first_row("clients")))
        .await;
    browser
        .until(&format!(
            "{}.startsWith('/app/pods/')",
            first_row("prefixes")
        ))
        .await;
    browser
        .until(&format!("{}.startsWith('/app/lock')", first_row("keys")))
        .await;
    browser
        .until("document.querySelectorAll('[data-table=slowest] .stages span').length > 1")
        .await;
    cluster.member(1).terminate().await;
    browser
        .until(&format!(
            "document.querySelector('.note.error').innerText.startsWith('{}: ')",
            cluster.member(1).name()
        ))
        .await;

    browser.click("Size").await;
    browser.shows("62 keys").await;
    browser.shows(r"/<img src=x>\xe2\x80\xae/").await;
    // Areas follow the bytes: 600 kB of pods, and 300 kB of the lock with its history.
    let tile = |address: &str| format!("document.querySelector('.map a[href=\"{address}\"]')");
    browser.until(&tile("#size//app/pods/")).await;
    browser
        .eval(&format!("{}.click()", tile("#size//app/")))
        .await;
    browser.shows("61 keys").await;
    let area = |address| format!("({0}.clientWidth * {0}.clientHeight)", tile(address));
    browser
        .until(&format!(
            "Math.abs({} / {} - 2) < 0.1",
            area("#size//app/pods/"),
            area("#keys//app/lock")
        ))
        .await;
    browser.shows("291 kB of history").await;
    browser.click("pods/").await;
    browser.shows("10 more").await;
    browser.click("/app/").await;
    browser.click("lock").await;
    browser.shows("Changed at revision").await;
    browser.eval("location.hash = 'size//nothing'").await;
    browser.shows("There are no keys with this prefix.").await;
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, chromium"]
async fn the_keys_of_etcd_are_read_only_on_request() {
    let cluster = Cluster::builder().kinds(&[ServerKind::Etcd]).start().await;
    fill(&cluster.client_all()).await;
    let mut console = Console::start(&cluster.endpoints(), &[]);
    let mut browser = Browser::start().await;
    browser.open(&format!("{}#size", console.address())).await;
    browser.click("Read the keys").await;
    browser.shows("62 keys").await;
    browser
        .shows("etcd does not report the size of the history.")
        .await;
    browser.click("/app/").await;
    browser
        .until(&format!("{}.startsWith('pods/')", first_row("prefixes")))
        .await;
    browser.click("Load").await;
    browser
        .shows("runs etcd, which does not record its load.")
        .await;
    assert_eq!(
        browser
            .eval("document.querySelectorAll('table').length")
            .await,
        json!(0)
    );
    assert_eq!(browser.errors, [""; 0]);
}
