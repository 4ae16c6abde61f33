//! Runs the manual's circuit breaker example on three nodes under continuous load, with a backend
//! that returns errors and counts its requests.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::node::{Node, SOON};
use crate::harness::trio::Trio;
use crate::harness::{report, turn, until};
use crate::pages::example_with;

/// The backend's response time, long enough for two requests to overlap.
const ANSWER: Duration = Duration::from_millis(200);

/// A backend that the test switches between healthy and failing.
#[derive(Clone)]
struct Counting {
    address: SocketAddr,
    well: Arc<AtomicBool>,
    requests: Arc<AtomicUsize>,
    now: Arc<AtomicUsize>,
    most: Arc<AtomicUsize>,
}

impl Counting {
    fn start() -> Counting {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (well, count) = (Arc::new(AtomicBool::new(true)), || Arc::new(AtomicUsize::new(0)));
        let backend = Counting { address, well, requests: count(), now: count(), most: count() };
        let served = backend.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let backend = served.clone();
                thread::spawn(move || backend.serve(stream));
            }
        });
        backend
    }

    fn serve(&self, stream: TcpStream) -> Option<()> {
        let mut lines = BufReader::new(stream.try_clone().ok()?).lines();
        loop {
            // Requests have no bodies.
            while !lines.next()?.ok()?.is_empty() {}
            self.requests.fetch_add(1, Ordering::SeqCst);
            let at_once = self.now.fetch_add(1, Ordering::SeqCst) + 1;
            self.most.fetch_max(at_once, Ordering::SeqCst);
            thread::sleep(ANSWER);
            let status = if self.well.load(Ordering::SeqCst) { "200 OK" } else { "500 No" };
            self.now.fetch_sub(1, Ordering::SeqCst);
            let head =
                format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nX-Backend: counting\r\n\r\n");
            (&stream).write_all(head.as_bytes()).ok()?;
        }
    }

    /// Requests since the last call.
    fn requests(&self) -> usize {
        self.requests.swap(0, Ordering::SeqCst)
    }
}

/// The manual's example, with a shorter `open_for`.
fn example(open_for: &str) -> String {
    let example = example_with(&["circuit_breaker: "]);
    let mut lines = example.lines().map(str::trim_start);
    let line = lines.find(|line| line.starts_with("circuit_breaker: ")).expect("an example");
    assert!(line.contains("open_for: 10s"));
    line.replace("10s", open_for)
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn one_request_at_a_time_from_three_nodes_tries_a_backend_that_fails() {
    let Some(_turn) = turn(&[]) else { return };
    let (bad, good) = (Counting::start(), Counting::start());
    let route = format!(
        "routes: [{{ match: {{ path: / }}, backends: [\"{}\", \"{}\"], health_check: {{ type: none }} }}]",
        bad.address, good.address
    );
    let trio = Trio::start(&["protocol: http", &example("2s"), &route]);
    let open = || {
        let address = format!("backend=\"{}\"", bad.address);
        let value = |node: &Node| node.metric("tidegate_breaker_open", &[&address]).unwrap_or(-1.0);
        trio.nodes.iter().map(value).sum::<f64>()
    };
    assert_eq!(open(), 0.0);
    let targets: Vec<_> = trio.web.iter().map(|web| (Host::here(), *web)).collect();
    let load = Load::start(&targets, 6, Duration::from_millis(5));
    until("all nodes use it", SOON, || (bad.requests.load(Ordering::SeqCst) > 50).then_some(()));

    bad.well.store(false, Ordering::SeqCst);
    let ((), opened) = until("all circuits are open", SOON, || (open() == 3.0).then_some(()));
    until("what was under way has ended", SOON, || {
        (bad.now.load(Ordering::SeqCst) == 0).then_some(())
    });
    bad.requests();
    bad.most.store(0, Ordering::SeqCst);
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(9) {
        thread::sleep(Duration::from_millis(100));
        assert!(bad.most.load(Ordering::SeqCst) <= 1, "two probes at once");
    }
    let probes = bad.requests();
    // One probe every 2 s plus its response time.
    assert!((3..=5).contains(&probes), "{probes} probes in 9 s");
    let status = trio.nodes[0].view("backends");
    let backends = status["backends"].as_array().unwrap();
    let shown = backends.iter().find(|one| one["address"] == bad.address.to_string()).unwrap();
    assert_eq!(shown["state"], "ejected", "{shown}");
    assert!(shown["circuit"]["reason"].is_string(), "{shown}");

    bad.well.store(true, Ordering::SeqCst);
    let ((), closed) = until("all circuits are closed", SOON, || (open() == 0.0).then_some(()));
    until("it is used again", SOON, || (bad.requests.load(Ordering::SeqCst) > 50).then_some(()));
    let seen = load.stop();
    for node in &trio.nodes {
        let lines = |what: &str| node.log().matches(what).count();
        let told = ["backend circuit opened", "backend circuit closed"].map(lines);
        assert_eq!(told, [1, 1], "{}", node.log());
    }
    let failed = seen.len() - seen.answered();
    report(&format!(
        "circuit breaker: open everywhere after {opened:.1?}, {probes} probes in 9 s, closed everywhere {closed:.1?} after the backend was well; {failed} of {} clients saw an error",
        seen.len()
    ));
    // Five consecutive failures per node, plus requests in flight and probes.
    assert!(failed < 80, "{failed} failed");
}
