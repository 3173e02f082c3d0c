//! The cluster view of members with `--join`.

use std::process::Command;

use ferrite_testkit::{Cluster, ServerKind, ferrite_program};

use crate::chromium::Browser;
use crate::support::Console;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn the_page_shows_waits_the_size_and_spares() {
    const MARKUP: &str = "<b>\"spare\\";

    let cluster = Cluster::builder().kinds(&[ServerKind::Ferrite; 2]).build();
    let first = cluster.member(0);
    let flags = |name: &str| {
        [
            format!("--join={}", first.peer_url()),
            format!("--name={name}"),
            "--cluster-size=1".to_owned(),
        ]
    };
    first.start_once_with(&flags(first.name()));
    let mut console = Console::start(&cluster.endpoints()[..1], &["--command-timeout=1s"]);
    let mut browser = Browser::start().await;
    browser.open(&console.address()).await;
    browser.shows(" waits (init): ").await;

    let init = Command::new(ferrite_program("etcdctl"))
        .args(["cluster", "init", "--endpoints", first.endpoint()])
        .output()
        .expect("etcdctl runs");
    assert!(init.status.success(), "{init:?}");
    cluster.member(1).start_once_with(&flags(MARKUP));
    browser
        .until("document.querySelector('[data-outside] .tag')?.textContent === 'spare'")
        .await;
    for text in [MARKUP, " · size 1 · ", "The member answers."] {
        browser.shows(text).await;
    }
    assert_eq!(browser.errors, [""; 0]);
}
