//! Headless Chromium, driven by `chromedriver` (WebDriver: JSON over HTTP).

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::node::sign_in_link;
use crate::harness::server::{Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{Requirement, run, wait_until_with_message};

pub(crate) const CHROMIUM: [Requirement; 2] = [
    Requirement::Tool("chromium", "chromium"),
    Requirement::Tool("chromedriver", "chromium-driver"),
];

/// How long to wait for a page state. A browser is slow while other tests occupy every CPU.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a page is loaded again after the browser has aborted one of its files.
const MAX_RELOADS: usize = 20;

/// The key that identifies an element reference (W3C WebDriver, section 12.1).
const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A non-loopback address of this host.
pub(super) fn external_address() -> IpAddr {
    let addresses = run(Command::new("hostname").arg("-I"), DEFAULT_TIMEOUT);
    let first = addresses.split_whitespace().find_map(|address| address.parse().ok());
    first.expect("this host has an address")
}

/// A browser with one window per page. Its profile is deleted on drop.
pub(crate) struct Browser {
    driver: Server,
    session: String,
}

/// The WebDriver handle of a browser window.
#[derive(Clone, Debug)]
pub(crate) struct Page(String);

impl Browser {
    pub(crate) fn start() -> Browser {
        // Restrict the browser to this host.
        let host_ip = external_address();
        let resolver_rules =
            format!("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*, EXCLUDE {host_ip}");
        Browser::start_with(&[&resolver_rules])
    }

    /// Starts a browser with additional `flags`, which must restrict it to this host.
    pub(crate) fn start_with(flags: &[&str]) -> Browser {
        let (address, directory) = (free_loopback_addr(), temp_dir());
        let profile = format!("--user-data-dir={}", path_string(&directory.path().join("profile")));
        // As root, Chromium would raise its priority and starve the other tests.
        let mut command = Command::new("setpriv");
        command.args(rustix::process::geteuid().is_root().then_some("--bounding-set=-sys_nice"));
        command.arg("chromedriver");
        command.arg(format!("--port={}", address.port())).env("TMPDIR", directory.path());
        let driver = Server::launch(command, address, directory);
        let mut browser = Browser { driver, session: String::new() };
        let arguments = [
            profile.as_str(),
            "--headless=new",
            // Chromium's sandbox is unavailable to root.
            "--no-sandbox",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-gpu",
            "--no-first-run",
            "--hide-scrollbars",
            "--force-color-profile=srgb",
            "--window-size=1400,1000",
        ];
        let arguments = [&arguments[..], flags].concat();
        let capabilities = json!({ "capabilities": { "alwaysMatch": {
            "browserName": "chrome",
            // An element may appear shortly after its container.
            "timeouts": { "implicit": 10_000 },
            "goog:chromeOptions": { "args": arguments },
            "goog:loggingPrefs": { "browser": "ALL", "performance": "ALL" },
        } } });
        let new_session = browser.driver_command("POST", "/session", &capabilities);
        browser.session = new_session["sessionId"].as_str().expect("a session").to_owned();
        browser
    }

    /// Opens `url` in a new window. For the dashboard of a node with a generated token, it follows a
    /// sign-in link first.
    pub(crate) fn open(&self, url: &str) -> Page {
        let (base, fragment) = url.split_once('#').unwrap_or((url, ""));
        let admin =
            base.strip_prefix("http://").and_then(|rest| rest.strip_suffix('/')?.parse().ok());
        let Some(link) = admin.and_then(sign_in_link) else { return self.open_as_visitor(url) };
        let page = self.open_as_visitor(&link);
        let has_reloaded = "performance.getEntriesByType('navigation')[0].type === 'reload'";
        self.wait_until("the link has signed the page in", has_reloaded);
        if !fragment.is_empty() {
            self.navigate("about:blank");
            self.navigate(url);
        }
        page
    }

    /// Like [`Browser::open`], but never signs in.
    pub(crate) fn open_as_visitor(&self, url: &str) -> Page {
        let opened = self.session_command("POST", "/window/new", &json!({ "type": "window" }));
        let page = Page(opened["handle"].as_str().expect("a window").to_owned());
        self.switch_to(&page);
        self.navigate(url);
        page
    }

    /// Closes a window.
    pub(super) fn close(&self, page: Page) {
        self.switch_to(&page);
        self.session_command("DELETE", "/window", &json!({}));
    }

    /// Directs subsequent commands to `page`.
    pub(super) fn switch_to(&self, page: &Page) {
        self.session_command("POST", "/window", &json!({ "handle": page.0 }));
    }

    /// Navigates the current page to `url`.
    pub(crate) fn navigate(&self, url: &str) {
        self.session_command("POST", "/url", &json!({ "url": url }));
        // Chromium aborts all requests when an address of the host changes, as it can shortly after
        // a test with containers. The page would reload itself, but in the middle of the test.
        let has_lost_file = "return performance.getEntriesByType('resource')\
            .some((entry) => /[.](js|css)$/.test(entry.name) && entry.responseStatus === 0)";
        for _ in 0..MAX_RELOADS {
            if self.run_script(has_lost_file) != true {
                return;
            }
            // Discard the errors of the aborted load.
            self.log("browser");
            self.session_command("POST", "/refresh", &json!({}));
        }
    }

    /// Runs a function body in the page and returns its result.
    pub(crate) fn run_script(&self, script: &str) -> Value {
        self.session_command("POST", "/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Like `run_script`, but the body may use `await`.
    pub(crate) fn run_async_script(&self, script: &str) -> Value {
        let script =
            format!("const done = arguments[0]; (async () => {{ {script} }})().then(done)");
        self.session_command("POST", "/execute/async", &json!({ "script": script, "args": [] }))
    }

    /// Waits until the expression is true in the page.
    ///
    /// # Panics
    /// On timeout. The message includes the cluster state that the page shows.
    #[track_caller]
    pub(crate) fn wait_until(&self, description: &str, expression: &str) -> Duration {
        let script = format!("return Boolean({expression})");
        let message = || {
            let verdict = self.run_script("return document.querySelector('#verdict')?.innerText");
            format!("{description}\nthe page shows: {verdict}")
        };
        wait_until_with_message(
            PAGE_TIMEOUT,
            || (self.run_script(&script) == true).then_some(()),
            message,
        )
        .1
    }

    /// Clicks the first element that matches the selector. The element must be visible.
    pub(crate) fn click(&self, selector: &str) {
        let element = self.find_element(selector);
        self.session_command("POST", &format!("/element/{element}/click"), &json!({}));
    }

    /// Types into the element.
    pub(crate) fn type_into(&self, selector: &str, keys: &str) {
        let element = self.find_element(selector);
        self.session_command(
            "POST",
            &format!("/element/{element}/value"),
            &json!({ "text": keys }),
        );
    }

    /// Sends keys to the focused element; `\u{e004}` is Tab.
    pub(super) fn press(&self, keys: &str) {
        let key_actions = |key: char| {
            ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key.to_string() }))
        };
        let actions: Vec<Value> = keys.chars().flat_map(key_actions).collect();
        let keyboard = json!([{ "type": "key", "id": "keyboard", "actions": actions }]);
        self.session_command("POST", "/actions", &json!({ "actions": keyboard }));
    }

    /// Filters the page by these words.
    pub(super) fn set_filter(&self, words: &str) {
        let filter = "const filter = document.querySelector('#filter'); filter.value =";
        self.run_script(&format!("{filter} {words:?}; filter.dispatchEvent(new Event('input'))"));
    }

    /// Sends a DevTools command.
    pub(super) fn devtools(&self, command: &str, parameters: &Value) -> Value {
        let body = json!({ "cmd": command, "params": parameters });
        self.session_command("POST", "/goog/cdp/execute", &body)
    }

    /// Returns new entries of the `browser` or `performance` log since the last call.
    pub(crate) fn log(&self, kind: &str) -> Vec<String> {
        let entries = self.session_command("POST", "/se/log", &json!({ "type": kind }));
        let entries = entries.as_array().cloned().unwrap_or_default();
        let message = |entry: &Value| entry["message"].as_str().unwrap_or_default().to_owned();
        entries.iter().map(message).collect()
    }

    fn find_element(&self, selector: &str) -> String {
        let query = json!({ "using": "css selector", "value": selector });
        let found = self.session_command("POST", "/element", &query);
        found[ELEMENT_KEY].as_str().expect("an element").to_owned()
    }

    /// Sends a WebDriver command to the session.
    #[track_caller]
    fn session_command(&self, method: &str, path: &str, body: &Value) -> Value {
        self.driver_command(method, &format!("/session/{}{path}", self.session), body)
    }

    #[track_caller]
    fn driver_command(&self, method: &str, path: &str, body: &Value) -> Value {
        let response = self.send_request(method, path, &body.to_string());
        let mut response = response.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        let value = response["value"].take();
        let failed = value.get("error").is_some() && value.get("stacktrace").is_some();
        assert!(!failed, "{path} {body}: {}", value["message"]);
        value
    }

    fn send_request(&self, method: &str, path: &str, body: &str) -> std::io::Result<Value> {
        let mut stream = TcpStream::connect(self.driver.address)?;
        stream.set_read_timeout(Some(Duration::from_secs(40)))?;
        let length = body.len();
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\nConnection: close\r\n\r\n{body}"
        )?;
        let (mut reader, mut length) = (BufReader::new(stream), 0);
        loop {
            let mut line = String::new();
            reader.read_line(&mut line)?;
            match line.trim_end().to_ascii_lowercase().strip_prefix("content-length:") {
                Some(value) => length = value.trim().parse().unwrap_or(0),
                None if line.trim_end().is_empty() => break,
                None => {}
            }
        }
        let mut response = vec![0; length];
        reader.read_exact(&mut response)?;
        Ok(serde_json::from_slice(&response)?)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Killing only the driver would leave the browser running.
        let _ = self.send_request("DELETE", &format!("/session/{}", self.session), "");
    }
}
