//! The page changes only what the user has seen and decided, and loses nothing that the user has typed.

use ferrite_testkit::calls::{get, put};
use ferrite_testkit::{Client, Cluster, pb, wait_until};
use serde_json::json;

use crate::chromium::Browser;
use crate::support::{Console, OPERATIONS_MAX, put_all};

async fn one_member() -> Cluster {
    let flag = format!("--max-txn-ops={OPERATIONS_MAX}");
    Cluster::builder().extra_args(&[&flag]).start().await
}

async fn open(cluster: &Cluster, place: &str) -> (Console, Browser) {
    let mut console = Console::start(&cluster.endpoints(), &["--write"]);
    let mut browser = Browser::start().await;
    browser.look(1200, 800, false).await;
    browser
        .open(&format!("{}#{place}", console.address()))
        .await;
    (console, browser)
}

async fn edit(browser: &mut Browser) {
    browser.click("Edit").await;
    browser
        .until("document.activeElement.localName === 'textarea'")
        .await;
}

async fn search(browser: &mut Browser, prefix: &str) {
    browser
        .until("document.querySelector('[name=prefix]').select() ?? true")
        .await;
    browser.press(&[prefix, "Enter"]).await;
}

async fn has_value(client: &Client, key: &str, value: Option<&str>) {
    wait_until(key, async || get(client, key).await.as_deref() == value).await;
}

/// Lets each later transaction of the page wait for a call of `pass()`. `held` has those that wait.
const HOLD_WRITES: &str = "{
    const real = fetch;
    window.held = [];
    window.pass = () => held.shift()();
    window.fetch = async (path, options) => {
        if (path.endsWith('kv/txn')) await new Promise((resolve) => held.push(resolve));
        return real(path, options);
    };
}";

async fn pass_one_write(browser: &mut Browser) {
    browser.until("held.length > 0").await;
    browser.eval("pass()").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn cancel_stops_the_deletion_of_a_prefix() {
    let cluster = one_member().await;
    let client = cluster.client_all();
    put_all(&client, (0..6_000).map(|n| format!("/many/{n:06}"))).await;
    let (_console, mut browser) = open(&cluster, "keys").await;
    search(&mut browser, "/many/").await;
    browser.click("delete all…").await;
    browser.eval(HOLD_WRITES).await;
    browser.click("Delete 6,000 keys").await;
    pass_one_write(&mut browser).await;
    browser.until("held.length > 0").await;
    browser.click("Cancel").await;
    browser.until("!document.querySelector('dialog')").await;
    pass_one_write(&mut browser).await;
    browser.shows("4,000 keys with this prefix").await;
    assert_eq!(browser.eval("held.length").await, 0);
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn a_conflict_and_a_draft_stay_until_the_user_decides() {
    const SAVE: &str = "document.querySelector('textarea').dispatchEvent(new KeyboardEvent('keydown', { key: 'Enter', ctrlKey: true, bubbles: true }))";
    let cluster = one_member().await;
    let client = cluster.client_all();
    put(&client, "a", "first").await;
    put(&client, "b", "other").await;
    let (_console, mut browser) = open(&cluster, "keys/a").await;
    edit(&mut browser).await;
    browser.press(&["mine "]).await;
    put(&client, "a", "concurrent").await;
    for _ in 0..3 {
        browser.eval(SAVE).await;
        browser
            .until("!document.querySelector('textarea').readOnly")
            .await;
        browser.shows("Not saved: the key was changed").await;
    }
    assert_eq!(get(&client, "a").await.as_deref(), Some("concurrent"));

    browser.click("b").await;
    browser.click("Keep editing").await;
    let is_kept =
        "location.hash === '#keys/a' && document.querySelector('textarea').value.includes('mine ')";
    browser
        .until(&format!("!document.querySelector('dialog') && {is_kept}"))
        .await;

    // The save ends after the user has opened another key.
    browser.eval(HOLD_WRITES).await;
    browser.click("Replace revision 4").await;
    browser.click("b").await;
    browser.click("Discard").await;
    browser
        .until("document.querySelector('pre.value').textContent === 'other'")
        .await;
    pass_one_write(&mut browser).await;
    wait_until("the save", async || {
        get(&client, "a")
            .await
            .is_some_and(|it| it.contains("mine "))
    })
    .await;
    browser.click("Reload").await;
    browser
        .until("document.querySelector('.detail h2').textContent === 'b'")
        .await;
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn line_ends_are_saved_as_they_were_stored_or_pasted() {
    let cluster = one_member().await;
    let client = cluster.client_all();
    put(&client, "a", "{\r\n}\r\n").await;
    let (_console, mut browser) = open(&cluster, "keys/a").await;
    edit(&mut browser).await;
    browser
        .eval("document.activeElement.setSelectionRange(0, 0)")
        .await;
    browser.press(&["x:", "Enter"]).await;
    browser.click("Save").await;
    has_value(&client, "a", Some("x:\r\n{\r\n}\r\n")).await;
    for pasted in ["[\n]", "[\r\n1]"] {
        browser.until("document.querySelector('pre.value')").await;
        edit(&mut browser).await;
        let paste = format!(
            "{{ const clipboardData = new DataTransfer(); clipboardData.setData('text', {}); document.activeElement.select();
                document.activeElement.dispatchEvent(new ClipboardEvent('paste', {{ clipboardData }})); }}",
            json!(pasted)
        );
        browser.eval(&paste).await;
        browser.press(&[pasted]).await;
        browser.click("Save").await;
        has_value(&client, "a", Some(pasted)).await;
    }
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn different_keys_look_different_and_actions_take_the_key_that_is_shown() {
    let cluster = one_member().await;
    let client = cluster.client_all();
    for key in [
        "/sp/db",
        "/sp/db ",
        "/sp/ ",
        "/sp/\u{85}",
        r"/sp/a\x41/b",
        "/sp/aA/c",
    ] {
        put(&client, key, "x").await;
    }
    let request = pb::PutRequest {
        key: b"/sp/\x85"[..].into(),
        ..Default::default()
    };
    client.kv().put(request).await.expect("a write");
    let (_console, mut browser) = open(&cluster, "keys").await;
    search(&mut browser, "/sp/").await;
    let rows = json!([
        r"\x20",
        "aA/",
        r"a\x5cx41/",
        "db",
        r"db\x20",
        r"\x85",
        r"\xc2\x85"
    ]);
    let shown =
        "JSON.stringify([...document.querySelectorAll('.tree .key')].map((one) => one.innerText))";
    browser
        .until(&format!("{shown} === JSON.stringify({rows})"))
        .await;
    browser.click(r"db\x20").await;
    browser.click("Delete").await;
    browser
        .until(r"document.querySelector('dialog .key').innerText === '/sp/db\\x20'")
        .await;
    browser
        .eval("document.querySelector('dialog button').click()")
        .await;
    has_value(&client, "/sp/db ", None).await;
    assert!(get(&client, "/sp/db").await.is_some());
    browser.shows("6 keys with this prefix").await;
    browser
        .eval("document.querySelectorAll('.only')[1].click()")
        .await;
    browser.until(&format!("{shown} === '[\"b\"]'")).await;
    assert_eq!(browser.errors, [""; 0]);
}
