//! The page shows the present state, says when it cannot, and leaves nothing behind at the members.

use std::time::Duration;

use ferrite_testkit::calls::put;
use ferrite_testkit::{Cluster, ferrite_program, pb, run, wait_until};

use crate::chromium::Browser;
use crate::support::{Console, queue_for_lock};

async fn open(cluster: &Cluster, place: &str) -> (Console, Browser) {
    let mut console = Console::start(&cluster.endpoints()[..1], &[]);
    let mut browser = Browser::start().await;
    browser
        .open(&format!("{}#{place}", console.address()))
        .await;
    (console, browser)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn a_watcher_ends_with_its_view_and_a_script_is_the_first_client() {
    let cluster = Cluster::builder().start().await;
    let (_console, mut browser) = open(&cluster, "cluster").await;
    for _ in 0..5 {
        browser.click("Live").await;
        browser.shows("Waiting for events").await;
        browser.click("Cluster").await;
        browser.shows("Latency").await;
    }
    let client = cluster.client_all();
    wait_until("no watcher is left", async || {
        let load = client
            .insight()
            .load(ferrite_client::ferritepb::LoadRequest::default())
            .await;
        load.expect("the load")
            .get_ref()
            .total
            .unwrap_or_default()
            .watchers
            == 0
    })
    .await;

    let arguments = [
        "--endpoints",
        &cluster.endpoints()[0],
        "put",
        "/loop/k",
        "v",
    ];
    for _ in 0..15 {
        let outcome = run(
            &ferrite_program("etcdctl"),
            &arguments,
            Duration::from_secs(30),
        );
        assert_eq!(outcome.code(), Some(0));
    }
    browser.click("Load").await;
    crate::insight::select_the_hour(&mut browser).await;
    let rows = "[...document.querySelectorAll('[data-table=clients] tbody tr')].map((one) => one.innerText)";
    let first_of = |text| format!("{rows}.findIndex((one) => one.includes('{text}'))");
    let (script, console) = (first_of("127.0.0.1:*"), first_of("etcdctl-console"));
    browser
        .until(&format!("{script} >= 0 && {script} < {console}"))
        .await;
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn the_real_holder_of_a_lock_is_shown_and_kept_current() {
    let cluster = Cluster::builder().start().await;
    let client = cluster.client_all();
    for id in 1..=150 {
        let request = pb::LeaseGrantRequest { ttl: 600, id };
        client.lease().lease_grant(request).await.expect("a lease");
    }
    let holder = queue_for_lock(&client, "/jobs/nightly").await;
    let waiter = queue_for_lock(&client, "/jobs").await;
    let (_console, mut browser) = open(&cluster, "leases").await;
    let held_by = |key: &str| {
        format!("document.querySelector('[data-lock=\"/jobs\"] td a').textContent === '{key}'")
    };
    browser.until(&held_by(&format!("nightly/{holder}"))).await;
    let id = i64::from_str_radix(&holder, 16).expect("an ID");
    let revoked = client
        .lease()
        .lease_revoke(pb::LeaseRevokeRequest { id })
        .await;
    revoked.expect("a revocation");
    browser.until(&held_by(&waiter)).await;
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn without_a_quorum_a_new_page_shows_the_keys_of_one_member() {
    let kinds = [ferrite_testkit::ServerKind::Ferrite; 3];
    let cluster = Cluster::builder().kinds(&kinds).start().await;
    put(&cluster.client_all(), "kept", "x").await;
    ferrite_testkit::calls::get(&cluster.client(0), "kept").await;
    for stopped in [1, 2] {
        cluster.member(stopped).kill9();
    }
    let (_console, mut browser) = open(&cluster, "keys").await;
    browser.shows("this is what one member has").await;
    browser.shows("kept").await;
    browser.click("Leases").await;
    browser.shows("This list of locks is incomplete").await;
    assert_eq!(browser.errors, [""; 0]);
}
