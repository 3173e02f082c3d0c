//! Controls Chromium with the DevTools protocol over two pipes. Messages are JSON, and each ends with a zero byte.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use ferrite_testkit::Process;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::mpsc;

/// Time limit for every condition on the page.
const WAIT: Duration = Duration::from_secs(30);
/// Chromium reads descriptor 3 and writes to descriptor 4.
const START: &str = r#"exec chromium "$@" 3<&0 4>&1 0</dev/null 1>/dev/null 2>&1"#;

/// A browser with one page.
pub struct Browser {
    _process: Process,
    input: ChildStdin,
    messages: mpsc::UnboundedReceiver<Value>,
    session: Option<String>,
    last_id: u64,
    /// Errors of scripts, and violations of the content security policy.
    pub errors: Vec<String>,
    _profile: TempDir,
}

impl Browser {
    /// Starts the browser.
    pub async fn start() -> Self {
        let version = Command::new("chromium").arg("--version").output();
        version.expect("this test needs chromium");
        let profile = tempfile::tempdir().expect("a folder for the profile");
        let mut child = Command::new("sh")
            .args(["-c", START, "sh", "--headless=new", "--no-sandbox"])
            .args(["--disable-gpu", "--hide-scrollbars", "--no-first-run"])
            .args(["--disable-dev-shm-usage", "--remote-debugging-pipe"])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg("about:blank")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a shell");
        let input = child.stdin.take().expect("a pipe");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let (messages_tx, messages) = mpsc::unbounded_channel();
        std::thread::spawn(move || {
            for message in output.split(0) {
                let Ok(message) = message else { return };
                let message = serde_json::from_slice(&message).expect("the protocol is JSON");
                if messages_tx.send(message).is_err() {
                    return;
                }
            }
        });
        let mut browser = Self {
            _process: Process(child),
            input,
            messages,
            session: None,
            last_id: 0,
            errors: Vec::new(),
            _profile: profile,
        };
        let targets = browser.send("Target.getTargets", json!({})).await;
        let targets = targets["targetInfos"].as_array().expect("targets");
        let page = targets.iter().find(|target| target["type"] == "page");
        let page = &page.expect("a page")["targetId"];
        let attached = json!({ "targetId": page, "flatten": true });
        let attached = browser.send("Target.attachToTarget", attached).await;
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.send(domain, json!({})).await;
        }
        browser
    }

    /// Sends a command of the protocol and returns its result.
    pub async fn send(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut message = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = &self.session {
            message["sessionId"] = json!(session);
        }
        let mut bytes = message.to_string().into_bytes();
        bytes.push(0);
        self.input.write_all(&bytes).expect("the browser runs");
        loop {
            let message = tokio::time::timeout(WAIT, self.messages.recv()).await;
            let message = message
                .unwrap_or_else(|_| match self.session {
                    None => ferrite_testkit::set_up_timed_out("the browser starts", WAIT),
                    Some(_) => panic!("no answer to {method}"),
                })
                .expect("the browser runs");
            self.note(&message);
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{method}: {message}");
                return message["result"].clone();
            }
        }
    }

    fn note(&mut self, message: &Value) {
        let params = &message["params"];
        match message["method"].as_str() {
            Some("Runtime.exceptionThrown") => self.errors.push(params.to_string()),
            // Failed requests are expected when members stop.
            Some("Log.entryAdded")
                if params["entry"]["level"] == "error"
                    && params["entry"]["source"] != "network" =>
            {
                self.errors.push(params.to_string());
            }
            _ => {}
        }
    }

    /// Opens an address.
    pub async fn open(&mut self, address: &str) {
        self.send("Page.navigate", json!({ "url": address })).await;
    }

    /// Sets the size of the window in pixels, and whether the user prefers dark pages.
    pub async fn look(&mut self, width: u32, height: u32, dark: bool) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.send("Emulation.setDeviceMetricsOverride", size).await;
        let scheme = if dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.send("Emulation.setEmulatedMedia", media).await;
    }

    /// Returns the value of an expression. Promises are awaited.
    pub async fn eval(&mut self, script: &str) -> Value {
        let call = json!({ "expression": script, "awaitPromise": true, "returnByValue": true });
        let answer = self.send("Runtime.evaluate", call).await;
        let thrown = &answer["exceptionDetails"];
        assert!(thrown.is_null(), "{script}: {thrown}");
        answer["result"]["value"].clone()
    }

    /// Waits until an expression is true.
    pub async fn until(&mut self, condition: &str) {
        let begun = Instant::now();
        // While the page is loading, its elements may not exist yet.
        let guarded = format!(
            "(() => {{ try {{ return Boolean({condition}); }} catch {{ return false; }} }})()"
        );
        while self.eval(&guarded).await != true {
            if begun.elapsed() > WAIT {
                let text = self.eval("document.body.innerText").await;
                let text = text.as_str().unwrap_or_default();
                panic!("never true: {condition}\n{:?}\n{text}", self.errors);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the page contains this text.
    pub async fn shows(&mut self, text: &str) {
        let text = json!(text);
        self.until(&format!("document.body.innerText.includes({text})"))
            .await;
    }

    /// Clicks the visible button, link or row with this text. Waits until it exists.
    pub async fn click(&mut self, text: &str) {
        let found = format!(
            "[...document.querySelectorAll('button, a, [role=treeitem]')].find((one) => one.checkVisibility() \
             && !one.disabled && (one.querySelector('.key') ?? one).textContent === {})",
            json!(text)
        );
        self.until(&format!("{found}.click() ?? true")).await;
    }

    /// Presses keys one after the other. Text that is not the name of a key is typed.
    pub async fn press(&mut self, keys: &[&str]) {
        for key in keys {
            let code = match *key {
                "Enter" => 13,
                "Tab" => 9,
                "Escape" => 27,
                "ArrowLeft" => 37,
                "ArrowUp" => 38,
                "ArrowRight" => 39,
                "ArrowDown" => 40,
                digit if digit.len() == 1 => i32::from(digit.as_bytes()[0].to_ascii_uppercase()),
                text => {
                    self.send("Input.insertText", json!({ "text": text })).await;
                    continue;
                }
            };
            let mut event = json!({ "type": "keyDown", "key": key, "windowsVirtualKeyCode": code });
            if *key == "Enter" {
                event["text"] = json!("\r");
            } else if key.len() == 1 {
                event["text"] = json!(key);
            }
            self.send("Input.dispatchKeyEvent", event.clone()).await;
            event["type"] = json!("keyUp");
            self.send("Input.dispatchKeyEvent", event).await;
        }
    }

    /// Saves a screenshot of the window.
    pub async fn save_picture(&mut self, path: &Path) {
        let picture = self
            .send("Page.captureScreenshot", json!({ "format": "png" }))
            .await;
        let picture = picture["data"].as_str().expect("a picture");
        let picture = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, picture);
        std::fs::write(path, picture.expect("base64")).expect("the picture can be written");
    }
}
