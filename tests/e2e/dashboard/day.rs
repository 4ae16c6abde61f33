//! A dashboard left open for a day must not leak memory in the browser or the node.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use std::{fs, thread};

use serde_json::{Value, json};

use super::browser::{Browser, CHROMIUM};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::{free_port, report, turn};

/// Captures the page's stream, and renders updates immediately instead of on the next frame.
const FEEDER: &str = "
    const Real = EventSource;
    window.EventSource = class extends Real {
        constructor(path) { super(path); window.stream = this; }
    };
    window.requestAnimationFrame = draw => queueMicrotask(draw);
    const now = Date.now;
    window.later = 0;
    Date.now = () => now() + later;";

/// Simulates seconds of constant activity on the page. The caller prepends `arguments`.
const SECONDS: &str = "
    const tell = (kind, news) =>
        stream.dispatchEvent(new MessageEvent(kind, { data: JSON.stringify(news) }));
    for (let second = from; second < from + count; second++) {
        later += 1000;
        tell('message', {
            rules: { 0: { rate: second % 97, errors: second % 5, p99: second % 31 } },
            backends: { [second % 5]: { active: second, state: second % 7 ? 'up' : 'down', since: second } },
            bans: [{ client: `10.0.0.${second % 200}`, expires_s: null, cut: false, by: 'n1', since: '' }],
            verdict: { level: second % 7 ? 'good' : 'bad', text: `second ${second}`, problems: [
                { level: 'bad', text: `something new ${second}`, since: 1, section: 'backends', help: '' }] },
        });
        tell('happened', {
            id: `x.${second}`, time: new Date().toISOString(), node: 'n1', seen_by: ['n1'], kind: 'backend_up',
            subject: `web/${second}`, text: `event ${second}`,
        });
        await null;
    }";

fn heap(browser: &Browser) -> [i64; 2] {
    // The first collection may make more objects collectable.
    (0..2).for_each(|_| drop(browser.devtools("HeapProfiler.collectGarbage", &json!({}))));
    let used = browser.devtools("Runtime.getHeapUsage", &json!({}));
    let nodes = browser.devtools("Memory.getDOMCounters", &json!({}));
    [used["usedSize"].as_f64().unwrap() as i64, nodes["nodes"].as_i64().unwrap()]
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn a_page_that_stays_open_grows_neither_browser_nor_node() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let any = [0, 0, 0, 0].into();
    let server = SocketAddr::new(any, free_port(any));
    let _backend = Backend::start(Host::here(), server, "b", &["--http"]);
    let backends: Vec<String> =
        (1..=5).map(|at| format!("\"127.0.1.{at}:{}\"", server.port())).collect();
    let web = free_port([127, 0, 0, 1].into());
    let body = format!(
        "rules:\n  - {{ name: web, listen: \"127.0.0.1:{web}\", backends: [{}] }}\n",
        backends.join(", ")
    );
    let node = Node::start(Host::here(), "n1", &body);

    let browser = Browser::start();
    let page = browser.open("about:blank");
    browser.turn_to(&page);
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", &json!({ "source": FEEDER }));
    browser.go(&format!("http://{}/", node.admin));
    browser.until("the page is there", "document.querySelector('#backends summary')");
    let pass = |hundreds: std::ops::Range<u32>| {
        for hundred in hundreds {
            let from = format!("const from = {hundred} * 100, count = 100;");
            browser.wait_for(&format!("{from} {SECONDS}"));
        }
    };
    // The first minutes fill the bounded event lists and charts. After that, only leaks keep
    // growing.
    pass(0..3);
    let rest = "return document.querySelector('#events p:not([hidden])')?.textContent";
    assert_eq!(
        browser.run(rest),
        "150 more rows; use the filter to find them",
        "a list that is cut says so"
    );
    let mut before = heap(&browser);
    let grown = (1..=3).map(|round| {
        pass(round * 3..round * 3 + 3);
        let after = heap(&browser);
        let grown = [after[0] - before[0], after[1] - before[1]];
        before = after;
        grown
    });
    let grown: Vec<[i64; 2]> = grown.collect();
    report(&format!("dashboard: 300 seconds cost the page {grown:?} bytes and nodes"));
    // Growth must stay below one string per second and one element per few seconds.
    let least = |at: usize| grown.iter().map(|round| round[at]).min().unwrap();
    assert!(least(0) < 15_000 && least(1) < 20, "it grows");
    drop(browser);

    // Simulate a day of streams. Each ends with its connection after two minutes.
    let round = |streams: usize| {
        let open = || {
            thread::spawn({
                let at = node.admin;
                move || first_message(at)
            })
        };
        let all: Vec<_> = (0..streams).map(|_| open()).collect();
        all.into_iter().for_each(|one| assert!(one.join().unwrap(), "a stream without a message"));
    };
    (0..3).for_each(|_| round(120));
    let before = memory(&node);
    (0..6).for_each(|_| round(120));
    let grown = memory(&node) - before;
    report(&format!("dashboard: 720 streams cost the node {grown} kB"));
    assert!(grown < 4000, "{before} kB grew by {grown} kB");
}

/// Returns whether an overview stream delivers a message.
fn first_message(admin: SocketAddr) -> bool {
    let mut stream = TcpStream::connect(admin).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let path = "/api/v1/overview/stream";
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {admin}\r\n\r\n").unwrap();
    let (mut said, mut part) = (Vec::new(), [0; 16 * 1024]);
    while let Ok(length @ 1..) = stream.read(&mut part) {
        said.extend_from_slice(&part[..length]);
        if said.windows(5).any(|part| part == b"data:") {
            return true;
        }
    }
    false
}

/// The memory use of the node's process, in kB.
fn memory(node: &Node) -> i64 {
    let pid = match &node.view("status")["pid"] {
        Value::Number(pid) => pid.clone(),
        _ => panic!("no answer within {SOON:?}"),
    };
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}
