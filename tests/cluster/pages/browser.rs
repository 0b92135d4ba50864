//! Drives a headless Chromium: opens URLs, clicks, and checks the page contents.
//!
//! Speaks the DevTools protocol on descriptors 3 and 4: JSON messages that end with a zero byte.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ringscrape_tests::wait;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(90);

pub(super) struct Browser {
    child: Child,
    pipe: BufReader<UnixStream>,
    session: Value,
    calls: u64,
    /// Exceptions, failed requests and violations of the content security policy.
    pub(super) complaints: Vec<String>,
}

impl Browser {
    pub(super) fn start(chromium: &Path, dir: &Path) -> Self {
        let (ours, theirs) = UnixStream::pair().expect("cannot make a socket pair");
        ours.set_read_timeout(Some(LIMIT))
            .expect("cannot set a timeout");
        let child = Command::new("sh")
            .args(["-c", r#"exec "$0" "$@" 3<&0 4>&0"#])
            .arg(chromium)
            .args([
                "--headless",
                "--no-sandbox",
                "--disable-gpu",
                "--disable-dev-shm-usage",
                "--disable-background-networking",
                "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
                "--no-first-run",
                "--no-proxy-server",
                "--remote-debugging-pipe",
            ])
            .arg(format!("--user-data-dir={}/browser", dir.display()))
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let mut browser = Self {
            child: child.expect("cannot start chromium"),
            pipe: BufReader::new(ours),
            session: Value::Null,
            calls: 0,
            complaints: Vec::new(),
        };
        let mut tab = browser.call("Target.createTarget", &json!({"url": "about:blank"}));
        tab["flatten"] = true.into();
        browser.session = browser.call("Target.attachToTarget", &tab)["sessionId"].take();
        browser.call("Runtime.enable", &json!({}));
        browser.call("Log.enable", &json!({}));
        browser
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        self.calls += 1;
        let mut call = json!({"id": self.calls, "method": method, "params": parameters});
        if !self.session.is_null() {
            call["sessionId"] = self.session.clone();
        }
        self.pipe
            .get_mut()
            .write_all(format!("{call}\0").as_bytes())
            .expect("chromium has ended");
        loop {
            let mut bytes = Vec::new();
            self.pipe
                .read_until(0, &mut bytes)
                .expect("chromium does not respond");
            bytes.pop().expect("chromium has ended");
            let mut message: Value = serde_json::from_slice(&bytes).expect("a message is not JSON");
            if message["id"] == self.calls {
                return message["result"].take();
            }
            let is_error = message["params"]["entry"]["level"] == "error";
            if is_error || message["method"] == "Runtime.exceptionThrown" {
                self.complaints.push(message["params"].to_string());
            }
        }
    }

    fn evaluate(&mut self, script: &str) -> Value {
        self.call("Runtime.evaluate", &json!({"expression": script}))["result"]["value"].take()
    }

    /// Waits until a JavaScript expression is true.
    pub(super) fn wait_for(&mut self, script: &str) {
        let held = wait::within(LIMIT, || (self.evaluate(script) == true).then_some(()));
        if held.is_none() {
            let text = self.evaluate("document.body.innerText");
            panic!("never true: {script}\n{:?}\n{text}", self.complaints);
        }
    }

    pub(super) fn open(&mut self, url: &str, width: u32) {
        let screen =
            json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", &screen);
        self.call("Page.navigate", &json!({"url": url}));
    }

    /// Clicks the first link, button or summary whose text begins with `text`, once there is one.
    pub(super) fn click(&mut self, text: &str) {
        self.wait_for(&format!(
            "[...document.querySelectorAll('a, button:enabled, summary')]
                .find((one) => one.textContent.startsWith({text:?})).click(), true"
        ));
    }

    pub(super) fn search(&mut self, text: &str) {
        self.wait_for("document.querySelector('[type=search]').focus(), true");
        self.call("Input.insertText", &json!({"text": text}));
    }

    /// Waits until the page's status indicator reads "live", and the page shows all `texts` and is
    /// no wider than the window.
    pub(super) fn expect(&mut self, texts: &[&str]) {
        self.wait_for(&format!(
            "document.getElementById('live').textContent === 'live'
                && {texts:?}.every((one) => document.querySelector('main').innerText.includes(one))
                && document.documentElement.scrollWidth <= innerWidth"
        ));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium ends, with its children, when the pipe closes.
        let _ = self.pipe.get_ref().shutdown(std::net::Shutdown::Both);
        wait::within(Duration::from_secs(10), || {
            self.child.try_wait().ok().flatten()
        });
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
