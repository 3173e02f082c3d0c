//! The objects of Kubernetes on the page.

use ferrite_testkit::Cluster;
use ferrite_testkit::calls::put;

use crate::chromium::Browser;
use crate::support::Console;

/// Encodes a short field of a message.
fn field(number: u8, content: &str) -> String {
    let length = u8::try_from(content.len()).expect("a short field");
    format!(
        "{}{}{content}",
        char::from(number << 3 | 2),
        char::from(length)
    )
}

fn stored(kind: &str, object: &str) -> String {
    let names = field(1, "v1") + &field(2, kind);
    format!("k8s\0{}{}", field(1, &names), field(2, object))
}

async fn compare_last_two(browser: &mut Browser, key: &str) {
    browser.eval(&format!("location.hash = 'keys/{key}'")).await;
    browser
        .until(&format!(
            "document.querySelector('h2.key')?.textContent === '{key}'"
        ))
        .await;
    browser.click("Show older revisions").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium"]
async fn objects_are_shown_whole_and_secrets_on_request() {
    const LEAKS: &str = "/hunter|aHVudGVy|68 75 6e/.test(document.body.textContent)";

    let cluster = Cluster::builder().start().await;
    let client = cluster.client_all();
    let (name, namespace) = (field(1, "web"), field(3, "default"));
    let stuck = field(9, "\x08\x3c") + &field(14, "example.com/hold");
    let pod = |metadata: &[&str]| stored("Pod", &field(1, &metadata.concat()));
    let secret = |password| {
        stored(
            "Secret",
            &(field(1, &name) + &field(2, &(field(1, "pw") + &field(2, password)))),
        )
    };
    let long = "x".repeat(600_000);
    for (key, before, after) in [
        (
            "/stuck",
            pod(&[&name]),
            pod(&[&name, &stuck]) + &field(9, "new"),
        ),
        (
            "/reordered",
            pod(&[&name, &namespace]),
            pod(&[&namespace, &name]),
        ),
        ("/spaces", "[1,2]".into(), "[1, 2]".into()),
        ("/long", format!("{long}\nfirst"), format!("{long}\nsecond")),
        ("/same", "a".into(), "a".into()),
        ("/secret", secret("hunter1"), secret("hunter2")),
    ] {
        put(&client, key, &before).await;
        put(&client, key, &after).await;
    }
    let mut console = Console::start(&cluster.endpoints(), &[]);
    let mut browser = Browser::start().await;
    browser.look(1200, 800, false).await;
    browser.open(&format!("{}#live", console.address())).await;
    browser.shows("Waiting for events").await;
    put(&client, "/new/pod", &pod(&[&name, &namespace])).await;
    put(
        &client,
        "/new/json",
        r#"{"data":{"pw":"aHVudGVy"},"apiVersion":"v1","kind":"Secret","metadata":{"name":"db"}}"#,
    )
    .await;
    put(&client, "/new/frame", "\0k8s\x07hunter2").await;
    browser.shows("(masked, length 12)").await;
    browser.shows("Pod default/web").await;
    browser.shows("Secret db").await;
    assert_eq!(browser.eval(LEAKS).await, false);

    compare_last_two(&mut browser, "/stuck").await;
    browser.shows("+   deletionTimestamp: \"1970-01-01T00:01:00Z\"\n+   finalizers:\n+   - example.com/hold").await;
    browser.shows("(envelope):\n  9: new").await;
    browser.shows("resourceVersion: \"3\"").await;
    for (key, text) in [
        (
            "/reordered",
            "The bytes differ in a way that the form Kubernetes does not show.",
        ),
        ("/spaces", "+ [1, 2]"),
        ("/same", "The values are equal."),
        ("/long", "+ second"),
    ] {
        compare_last_two(&mut browser, key).await;
        browser.shows(text).await;
    }
    browser.click("Show the rest").await;
    browser
        .until("document.querySelector('pre.value').textContent.endsWith('second')")
        .await;

    compare_last_two(&mut browser, "/secret").await;
    browser.shows("pw: (masked, length 7)").await;
    browser
        .shows("The values differ, but not in what is shown")
        .await;
    assert_eq!(browser.eval(LEAKS).await, false);
    assert_eq!(
        browser
            .eval("document.querySelector('.forms').textContent")
            .await,
        "KubernetesShow the secret"
    );
    browser.click("Show the secret").await;
    browser.shows("pw: aHVudGVyMg==").await;
    browser.click("Mask the secret").await;
    browser.until(&format!("!{LEAKS}")).await;
    browser.click("Compare the secret").await;
    browser.shows("-   pw: aHVudGVyMQ==").await;

    browser.click("Access").await;
    browser.shows("give each running client a user").await;
    assert_eq!(browser.errors, [""; 0]);
}
