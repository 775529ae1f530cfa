//! [`Browser`]: a headless Chromium without a user's settings, driven over its DevTools protocol.
//!
//! The protocol is JSON with a zero byte behind each message, over two pipes. The browser runs the page's own code; nothing of it is
//! simulated here. An exception that the page does not catch fails the test.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use dstore_testkit::process::{PATIENCE, until};
use dstore_testkit::scratch::Scratch;
use serde_json::{Value, json};

/// Chromium takes the protocol at file descriptors 3 and 4.
const START: &str = r#"exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#;

const FLAGS: [&str; 6] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--remote-debugging-pipe",
    "about:blank",
];

/// A browser with one page. Dropping it ends it.
#[derive(Debug)]
pub struct Browser {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// The session with the page.
    session: Option<Value>,
    number: u64,
}

impl Browser {
    /// Starts Debian's `chromium`.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub fn open(scratch: &Scratch) -> Browser {
        let profile = format!("--user-data-dir={}", scratch.directory("browser").display());
        let mut command = Command::new("sh");
        command.args(["-c", START, "sh", "chromium", &profile]).args(FLAGS).env("HOME", scratch.path());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("there is a shell");
        let input = process.stdin.take().expect("it is a pipe");
        let output = BufReader::new(process.stdout.take().expect("it is a pipe"));
        let mut browser = Browser { process, input, output, session: None, number: 0 };
        let page = until("the browser has opened its page", || {
            let targets = browser.call("Target.getTargets", json!({}));
            targets["targetInfos"].as_array()?.iter().find(|target| target["type"] == "page").cloned()
        });
        let attach = json!({ "targetId": page["targetId"], "flatten": true });
        browser.session = Some(browser.call("Target.attachToTarget", attach)["sessionId"].take());
        browser.call("Page.enable", json!({}));
        browser.call("Runtime.enable", json!({}));
        browser
    }

    /// Opens an address, and waits until the page is loaded.
    ///
    /// # Panics
    ///
    /// If it cannot be loaded.
    pub fn go_to(&mut self, address: &str) {
        let loaded = self.call("Page.navigate", json!({ "url": address }));
        assert!(loaded.get("errorText").is_none(), "{address}: {loaded}");
        while self.receive()["method"] != "Page.loadEventFired" {}
    }

    /// Makes the window so many pixels wide.
    pub fn set_width(&mut self, width: u32) {
        let metrics = json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", metrics);
    }

    /// Presses a key of the keyboard, such as `Enter` or `ArrowDown`.
    pub fn press(&mut self, key: &str) {
        for event in ["keyDown", "keyUp"] {
            self.call("Input.dispatchKeyEvent", json!({ "type": event, "key": key }));
        }
    }

    /// Evaluates an expression in the page. If it is a promise, waits for it.
    ///
    /// # Panics
    ///
    /// If it throws.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let request = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut answer = self.call("Runtime.evaluate", request);
        assert!(answer.get("exceptionDetails").is_none(), "{expression}: {answer}");
        answer["result"]["value"].take()
    }

    /// Waits until an expression about the page is true. It is evaluated whenever the page changes.
    ///
    /// # Panics
    ///
    /// If that takes too long. The message has the text of the page.
    pub fn wait_for(&mut self, condition: &str) {
        let patience_ms = PATIENCE.as_millis();
        let happened = self.evaluate(&format!(
            "new Promise((tell) => {{
                const look = () => ({condition}) && tell('');
                const everything = {{ subtree: true, childList: true, attributes: true, characterData: true }};
                new MutationObserver(look).observe(document, everything);
                setTimeout(() => tell(document.body.innerText || 'an empty page'), {patience_ms});
                look();
            }})"
        ));
        assert_eq!(happened, "", "{condition} does not become true on the page");
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        self.number += 1;
        let mut request = json!({ "id": self.number, "method": method, "params": params });
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        let sent = self.input.write_all(format!("{request}\0").as_bytes()).and_then(|()| self.input.flush());
        sent.expect("the browser runs");
        loop {
            let mut message = self.receive();
            if message["id"] == self.number {
                assert!(message.get("error").is_none(), "{method}: {message}");
                return message["result"].take();
            }
        }
    }

    fn receive(&mut self) -> Value {
        let mut message = Vec::new();
        self.output.read_until(0, &mut message).expect("the browser's pipe can be read");
        assert_eq!(message.pop(), Some(0), "the browser has ended; Debian's package `chromium` is needed");
        let message: Value = serde_json::from_slice(&message).expect("the browser speaks JSON");
        assert_ne!(message["method"], "Runtime.exceptionThrown", "a script of the page has failed: {message}");
        message
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // It ends its other processes when the pipe closes; killing it alone would leave them to themselves.
        let _ = self.input.write_all(br#"{"id":0,"method":"Browser.close"}"#).and_then(|()| self.input.write_all(&[0]));
        let _ = self.process.wait();
    }
}
