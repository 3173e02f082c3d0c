//! Tests the page of `etcdctl console` in a browser, with clusters of real processes.

mod chromium;
mod editing;
mod insight;
mod joining;
mod objects;
mod states;
mod support;

use std::path::PathBuf;
use std::time::Duration;

use chromium::Browser;
use ferrite_testkit::calls::{get, put};
use ferrite_testkit::{Cluster, ferrite_program};
use support::{Console, fill, load_for_a_minute, put_all, queue_for_lock, request, three_members};

/// Runs the commands of the README's walkthrough while the page is open. A follower and then the leader stop and start.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, chromium"]
async fn the_page_follows_members_that_stop_and_start() {
    let cluster = three_members().await;
    let leader = cluster.leader().await;
    let mut console = Console::start(&cluster.endpoints(), &[]);
    let mut browser = Browser::start().await;
    browser.open(&console.address()).await;
    browser.shows("All 3 members answer").await;
    for stopped in [(leader + 1) % 3, leader] {
        let member = cluster.member(stopped);
        let name = member.name();
        member.terminate().await;
        browser
            .shows("1 of 3 members did not answer: the next loss stops all writes")
            .await;
        browser
            .until(&format!(
                "document.querySelector('[data-member=\"{name}\"] .tag').textContent === 'no answer'"
            ))
            .await;
        browser
            .until("document.querySelectorAll('.tag.lead').length === 1")
            .await;
        member.start();
        browser.shows("All 3 members answer").await;
    }
    let next = cluster.leader().await;
    assert_ne!(
        next, leader,
        "a leader that stops hands over its leadership"
    );
    browser
        .shows(&format!("{} leads since", cluster.member(next).name()))
        .await;
    assert_eq!(browser.errors, [""; 0]);
}

/// Opens folders, shows a key that contains markup, compares revisions, saves a stale edit, deletes, and watches.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, chromium"]
async fn keys_are_browsed_edited_and_watched() {
    const HOSTILE: &str = "/app/<script><img src=x onerror=document.title='owned'>";

    let cluster = three_members().await;
    let client = cluster.client_all();
    put_all(&client, (0..100_000).map(|n| format!("/many/{n:06}"))).await;
    put(
        &client,
        HOSTILE,
        "<img src=x onerror=\"document.title='owned'\">",
    )
    .await;
    put(&client, "/app/config", r#"{"size":1,"name":"a"}"#).await;
    put(&client, "/app/config", r#"{"size":2,"name":"a"}"#).await;
    let mut console = Console::start(&cluster.endpoints(), &["--write"]);
    let mut browser = Browser::start().await;
    browser.look(1200, 800, false).await;
    browser.open(&console.address()).await;
    browser.shows("All 3 members answer").await;

    // Use only the keyboard: open the second view, the first row and its first key.
    browser.press(&["2"]).await;
    browser.shows("100,002 keys").await;
    browser.until("document.querySelector('[role=treeitem]').focus() ?? document.activeElement.role === 'treeitem'").await;
    browser.press(&["ArrowRight"]).await;
    browser
        .shows("<script><img src=x onerror=document.title='owned'>")
        .await;
    browser.press(&["ArrowDown", "Enter"]).await;
    browser.shows("<img src=x onerror=").await;
    browser.press(&["ArrowDown", "Enter"]).await;
    browser.until("document.querySelector('pre.value').textContent === '{\\n  \"size\": 2,\\n  \"name\": \"a\"\\n}'").await;
    assert_eq!(browser.eval("document.title").await, "Keys · etcd console");

    browser.click("Show older revisions").await;
    browser
        .until("document.querySelector('.diff del').textContent.includes('\"size\": 1')")
        .await;
    browser
        .until("document.querySelector('.diff ins').textContent.includes('\"size\": 2')")
        .await;

    // A folder with 100,000 keys shows its first page at once. The next page is loaded when the user scrolls to it.
    browser.click("/many/").await;
    browser.shows("000000").await;
    let rows = "document.querySelectorAll('[role=treeitem]').length";
    assert!(browser.eval(rows).await.as_u64().expect("a number") < 2000);
    browser
        .eval("document.querySelector('.more').scrollIntoView()")
        .await;
    browser
        .until("document.querySelector('.tree').textContent.includes('000600')")
        .await;

    // Another client changes the key while it is edited here.
    browser.click("Edit").await;
    browser
        .until("document.activeElement.localName === 'textarea'")
        .await;
    browser.eval("document.activeElement.select()").await;
    browser.press(&["mine"]).await;
    put(&client, "/app/config", "concurrent").await;
    browser.click("Save").await;
    browser
        .shows("Not saved: the key was changed at revision")
        .await;
    browser
        .until("document.querySelector('.editor del').textContent.includes('concurrent')")
        .await;
    assert_eq!(
        get(&client, "/app/config").await.as_deref(),
        Some("concurrent")
    );
    let replace = "[...document.querySelectorAll('button')].find((one) => one.textContent.startsWith('Replace revision'))";
    browser.eval(&format!("{replace}.click()")).await;
    browser
        .until("document.querySelector('pre.value').textContent === 'mine'")
        .await;
    assert_eq!(get(&client, "/app/config").await.as_deref(), Some("mine"));

    // The confirmation for deleting a prefix shows the number of keys.
    browser
        .eval("document.querySelector('[name=prefix]').select()")
        .await;
    browser.press(&["/many/09", "Enter"]).await;
    browser.shows("10,000 keys with this prefix").await;
    browser.click("delete all…").await;
    browser.click("Delete 10,000 keys").await;
    browser.shows("No keys with this prefix").await;
    assert_eq!(get(&client, "/many/090000").await, None);

    // The view counts every event. A pause stops only the list.
    browser.click("watch").await;
    browser
        .until("document.body.innerText.includes('Waiting for events')")
        .await;
    put_all(&client, (90_000..95_000).map(|n| format!("/many/{n:06}"))).await;
    browser.shows("5,000 events").await;
    browser.shows("/many/094999").await;
    browser.click("Pause").await;
    put(&client, "/many/09-last", "x").await;
    browser.shows("paused, 1 not shown").await;
    assert_eq!(
        browser
            .eval("document.body.innerText.includes('/many/09-last')")
            .await,
        false
    );
    browser.click("Continue").await;
    browser.shows("/many/09-last").await;

    assert_eq!(browser.errors, [""; 0]);
}

/// A user with access to one prefix sees this prefix. A user without permissions gets a message.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn users_see_what_their_roles_permit() {
    let cluster = Cluster::builder()
        .extra_args(&["--bcrypt-cost=4"])
        .start()
        .await;
    let client = cluster.client_all();
    put(&client, "/app/a", "1").await;
    put(&client, "/other", "2").await;
    let etcdctl = |arguments: &[&str]| {
        let endpoint = &cluster.endpoints()[0];
        let all = [&["--endpoints", endpoint], arguments].concat();
        let limit = Duration::from_secs(30);
        let outcome = ferrite_testkit::run(&ferrite_program("etcdctl"), &all, limit);
        assert_eq!(outcome.code(), Some(0), "{arguments:?}: {}", outcome.text());
    };
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "role add app",
        "role grant-permission app read /app/ --prefix",
        "user add alice:secret",
        "user grant-role alice app",
        "user add nobody:secret",
        "auth enable",
    ] {
        etcdctl(&line.split(' ').collect::<Vec<_>>());
    }
    let mut browser = Browser::start().await;
    let mut alice = Console::start(&cluster.endpoints(), &["--user=alice:secret", "--write"]);
    browser.open(&format!("{}#keys", alice.address())).await;
    browser
        .shows("alice may not read all of these keys, but may read:")
        .await;
    browser.click("/app/…").await;
    browser.click("a").await;
    browser
        .until("document.querySelector('pre.value').textContent === '1'")
        .await;
    browser.click("Edit").await;
    browser.click("Save").await;
    browser.shows("permission denied").await;
    browser.click("Access").await;
    browser.shows("alice may see only their own roles").await;

    browser.click("Load").await;
    browser.shows("view needs the role root").await;
    browser.click("Size").await;
    browser.shows("may read all keys with this prefix").await;
    browser.eval("location.hash = 'size//app/'").await;
    browser.shows("1 key").await;

    let mut anonymous = Console::start(&cluster.endpoints(), &[]);
    browser.open(&anonymous.address()).await;
    browser
        .shows("Start etcdctl console again with --user")
        .await;

    let mut nobody = Console::start(&cluster.endpoints(), &["--user=nobody:secret"]);
    browser.open(&format!("{}#keys", nobody.address())).await;
    browser.shows("etcdserver: permission denied").await;

    let mut root = Console::start(&cluster.endpoints(), &["--user=root:secret"]);
    browser.open(&format!("{}#access", root.address())).await;
    browser.shows("/app/…").await;
    for (key, verdict) in [
        (
            "/app/x",
            "alice may read it (role app) and may not write it.",
        ),
        ("/other", "alice may not read it and may not write it."),
    ] {
        browser
            .eval("document.querySelector('[aria-label=User]').select()")
            .await;
        browser.press(&["alice", "Tab"]).await;
        browser.eval("document.activeElement.select()").await;
        browser.press(&[key, "Enter"]).await;
        browser.shows(verdict).await;
    }
    browser.click("Load").await;
    insight::select_the_hour(&mut browser).await;
    browser
        .until(
            "document.querySelector('[data-table=clients]').innerText.includes('alice 127.0.0.1:')",
        )
        .await;
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
fn invalid_console_arguments_are_reported() {
    for (flag, message) in [
        (
            "--listen=nowhere",
            "--listen must be an IP address and a port",
        ),
        ("--listen=192.0.2.1:1", "cannot listen on 192.0.2.1:1"),
        ("more", "console command accepts no arguments"),
    ] {
        let limit = Duration::from_secs(30);
        let outcome = ferrite_testkit::run(&ferrite_program("etcdctl"), &["console", flag], limit);
        assert!(outcome.text().contains(message), "{}", outcome.text());
        assert_ne!(outcome.code(), Some(0), "{flag}");
    }
}

/// Only the browser that used the address gets responses. Without `--write`, it cannot write.
#[tokio::test(flavor = "multi_thread")]
async fn requests_without_the_token_get_no_response() {
    let cluster = Cluster::builder().start().await;
    let mut console = Console::start(&cluster.endpoints(), &[]);
    let address = console.address();
    let token = address.split_once("/?").expect("a token").1;
    let enter = format!("GET /?{token}");
    for (target, headers) in [
        ("GET /", "Host: HOST\r\n"),
        ("GET /?token=", "Host: HOST\r\n"),
        ("GET /session", "Host: HOST\r\n"),
        ("POST /v3/kv/range", "Host: HOST\r\nContent-Length: 0\r\n"),
        (&enter, "Host: etcd.example\r\n"),
        (&enter, "Host: HOST\r\nOrigin: http://etcd.example\r\n"),
    ] {
        let refused = request(&address, target, headers);
        assert!(refused.starts_with("HTTP/1.1 403 "), "{target}: {refused}");
        assert!(!refused.contains("location:"), "{target}: {refused}");
    }
    let entered = request(&address, &enter, "Host: HOST\r\n");
    assert!(entered.starts_with("HTTP/1.1 303 "), "{entered}");
    let again = request(&address, &enter, "Host: HOST\r\n");
    assert!(again.starts_with("HTTP/1.1 403 "), "{again}");
    assert_ne!(console.address(), address, "the next browser has its own");

    let path = entered.split("location: ").nth(1).expect("a path");
    let path = path.lines().next().expect("a path");
    let page = request(&address, &format!("GET {path}"), "Host: HOST\r\n");
    assert!(
        page.contains("content-security-policy: default-src 'none'"),
        "{page}"
    );
    let empty = "Host: HOST\r\nContent-Length: 0\r\n";
    let members = request(
        &address,
        &format!("POST {path}v3/cluster/member/list"),
        empty,
    );
    assert!(members.contains("\"members\":[{"), "{members}");
    for method in [
        "kv/txn",
        "kv/put",
        "kv/deleterange",
        "auth/disable",
        "maintenance/snapshot",
    ] {
        let refused = request(&address, &format!("POST {path}v3/{method}"), empty);
        assert!(!refused.starts_with("HTTP/1.1 200"), "{method}: {refused}");
    }
    let stranger = "Host: HOST\r\nOrigin: http://etcd.example\r\nContent-Length: 0\r\n";
    let refused = request(&address, &format!("POST {path}v3/kv/range"), stranger);
    assert!(refused.starts_with("HTTP/1.1 403 "), "{refused}");
}

/// The variable with the directory for screenshots of the views. `cargo xtask screenshots` sets it.
const PICTURES: &str = "FERRITE_SCREENSHOTS";

/// No view is wider than the window. This is checked on narrow and wide windows, with the light and the dark theme.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, chromium"]
async fn every_view_fits_its_window() {
    const VIEWS: [(&str, &str, &str); 9] = [
        ("1", "cluster", "Latency"),
        ("2", "keys", "/config/"),
        ("2", "keys//config/checkout", "registry.example"),
        ("2", "keys//registry/pods/default/web", "kind: Pod"),
        ("3", "live", "Waiting for events"),
        ("4", "leases", "jobs/reindex"),
        ("5", "access", "There are no roles"),
        ("6", "size", "Largest keys"),
        ("7", "load", "Slowest requests"),
    ];

    let cluster = three_members().await;
    let client = cluster.client_all();
    fill(&client).await;
    let holder = queue_for_lock(&client, "jobs/reindex").await;
    let waiting = queue_for_lock(&client, "jobs/reindex").await;
    let mut console = Console::start(&cluster.endpoints(), &[]);
    let mut browser = Browser::start().await;
    browser.look(1280, 560, false).await;
    browser.open(&console.address()).await;
    browser.shows("All 3 members answer").await;
    if let Some(folder) = std::env::var_os(PICTURES) {
        let folder = PathBuf::from(folder);
        load_for_a_minute(&client).await;
        browser
            .save_picture(&folder.join("console-cluster.png"))
            .await;
        browser.look(1280, 880, true).await;
        browser
            .eval("location.hash = 'keys//config/checkout'")
            .await;
        browser.click("/config/").await;
        browser.click("Show older revisions").await;
        browser.shows("From revision").await;
        browser.save_picture(&folder.join("console-keys.png")).await;
        browser.look(1280, 720, false).await;
        browser.eval("location.hash = 'size'").await;
        browser.shows("Largest keys").await;
        browser.save_picture(&folder.join("console-size.png")).await;
    }
    for (width, dark) in [(360, true), (2000, false)] {
        browser.look(width, 800, dark).await;
        for (key, address, text) in VIEWS {
            if address.contains('/') {
                browser.eval(&format!("location.hash = '{address}'")).await;
            } else {
                browser.eval("document.activeElement.blur()").await;
                browser.press(&[key]).await;
            }
            browser.shows(text).await;
            let size = browser.eval("document.documentElement.scrollWidth").await;
            assert_eq!(size, width, "{address}");
            if address == "leases" {
                let lock = "document.querySelector('[data-lock=\"jobs/reindex\"]')";
                let seen = browser.eval(&format!("{lock}.innerText")).await;
                let seen = seen.as_str().expect("a row");
                let place = |lease: &str| seen.find(lease).expect("the lease is shown");
                assert!(place(&holder) < place(&waiting), "{seen}");
            }
        }
    }
    assert_eq!(browser.errors, [""; 0]);
}
