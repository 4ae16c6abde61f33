//! A load generator that records every request.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::host::Host;
use super::node::IO_TIMEOUT;
use super::poll_for;

/// The timeout of each client operation.
const TIMEOUT: Duration = IO_TIMEOUT;
/// The number of requests per target that [`Records::assert_no_failures`] requires.
const MIN_REQUESTS: usize = 11;

/// The outcome of one request.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The index of the target.
    pub(crate) target: usize,
    /// When the request started.
    pub(crate) start: Instant,
    /// The name of the backend that responded, or the error.
    pub(crate) result: Result<String, String>,
}

/// Sends a request body of `bytes` except for its last byte, so that a node which buffers requests
/// keeps it in memory. The node may reset the connection meanwhile.
pub(crate) fn start_upload(address: SocketAddr, bytes: usize) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    let headers = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {bytes}\r\n\r\n");
    let _ = stream.write_all(&[headers.as_bytes(), &vec![b'a'; bytes - 1]].concat());
    stream
}

/// Sends a request on a new connection and returns the backend's name.
pub(crate) fn send_request(address: SocketAddr, path: &str) -> Result<String, String> {
    let describe_error = |operation: &str, error: std::io::Error| format!("{operation}: {error}");
    let mut stream =
        TcpStream::connect_timeout(&address, TIMEOUT).map_err(|e| describe_error("connect", e))?;
    stream.set_read_timeout(Some(TIMEOUT)).map_err(|e| describe_error("set", e))?;
    stream.set_write_timeout(Some(TIMEOUT)).map_err(|e| describe_error("set", e))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).map_err(|e| describe_error("write", e))?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).map_err(|e| describe_error("read", e))?;
    let response = String::from_utf8_lossy(&response);
    if response.is_empty() {
        return Err("closed without an answer".into());
    }
    let (head, body) = response.split_once("\r\n\r\n").ok_or("half an answer")?;
    let header = |name: &str| {
        head.lines().find_map(|line| {
            let (key, value) = line.split_once(": ")?;
            key.eq_ignore_ascii_case(name).then_some(value)
        })
    };
    if !head.starts_with("HTTP/1.1 200") {
        return Err(head.lines().next().unwrap_or_default().to_owned());
    }
    if header("content-length").is_some_and(|length| length.parse() != Ok(body.len())) {
        return Err("half a body".into());
    }
    Ok(header("x-backend").ok_or("no backend's name")?.to_owned())
}

/// Clients that run until [`Load::stop`] or until dropped.
pub(crate) struct Load {
    stopped: Arc<AtomicBool>,
    /// The number of requests started for each target.
    request_counts: Arc<[AtomicUsize]>,
    clients: Vec<JoinHandle<Vec<Record>>>,
}

impl Load {
    /// Starts `clients` clients per target. Each sends a request every `interval`, or back to back
    /// if responses take longer.
    pub(crate) fn start(
        targets: &[(Host, SocketAddr)],
        clients: usize,
        interval: Duration,
    ) -> Load {
        let stopped = Arc::new(AtomicBool::new(false));
        let request_counts: Arc<[AtomicUsize]> =
            targets.iter().map(|_| AtomicUsize::new(0)).collect();
        let client = |target: usize, offset: Duration| {
            let ((host, address), stopped) = (targets[target].clone(), Arc::clone(&stopped));
            let request_counts = Arc::clone(&request_counts);
            thread::spawn(move || {
                host.enter();
                let mut records = Vec::new();
                let mut next_send = Instant::now() + offset;
                while !stopped.load(Ordering::Relaxed) {
                    thread::sleep(next_send.saturating_duration_since(Instant::now()));
                    request_counts[target].fetch_add(1, Ordering::Relaxed);
                    let start = Instant::now();
                    let result = send_request(address, "/");
                    records.push(Record { target, start, result });
                    next_send = (next_send + interval).max(Instant::now() - interval);
                }
                records
            })
        };
        let client_count = targets.len() * clients;
        let clients = (0..client_count)
            // Stagger the clients over one interval so that they do not arrive in bursts.
            .map(|index| {
                client(index % targets.len(), interval * index as u32 / client_count as u32)
            })
            .collect();
        Load { stopped, request_counts, clients }
    }

    /// Waits up to [`TIMEOUT`] for [`MIN_REQUESTS`] requests per target, then stops the clients and
    /// returns their records.
    pub(crate) fn stop(mut self) -> Records {
        let is_enough = |count: &AtomicUsize| count.load(Ordering::Relaxed) >= MIN_REQUESTS;
        let _ = poll_for(TIMEOUT, || self.request_counts.iter().all(is_enough).then_some(()));
        self.stop_and_join()
    }

    fn stop_and_join(&mut self) -> Records {
        self.stopped.store(true, Ordering::Relaxed);
        let records =
            self.clients.drain(..).flat_map(|client| client.join().unwrap_or_default()).collect();
        Records(records)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop_and_join();
    }
}

/// All requests of a load.
pub(crate) struct Records(Vec<Record>);

impl Records {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn success_count(&self) -> usize {
        self.0.iter().filter(|record| record.result.is_ok()).count()
    }

    /// The number of successful responses from one target.
    pub(crate) fn success_count_for(&self, target: usize) -> usize {
        self.0.iter().filter(|record| record.target == target && record.result.is_ok()).count()
    }

    /// The requests that started between `from` and `to`.
    pub(crate) fn between(&self, from: Instant, to: Instant) -> impl Iterator<Item = &Record> {
        self.0.iter().filter(move |record| (from..to).contains(&record.start))
    }

    /// The number of requests sent to one target.
    pub(crate) fn request_count_for(&self, target: usize) -> usize {
        self.0.iter().filter(|record| record.target == target).count()
    }

    /// Describes each failure: time after `since`, target and error.
    pub(crate) fn failures(&self, since: Instant) -> Vec<String> {
        let failed = self.0.iter().filter_map(|record| {
            let error = record.result.as_ref().err()?;
            let at = record.start.saturating_duration_since(since).as_secs_f64();
            Some(format!("{at:.3} s: target {}: {error}", record.target))
        });
        failed.collect()
    }

    /// Asserts that no request failed and that every target received load.
    #[track_caller]
    pub(crate) fn assert_no_failures(&self, since: Instant, target_count: usize) {
        let failures = self.failures(since);
        assert!(
            failures.is_empty(),
            "{} of {} requests failed:\n{}",
            failures.len(),
            self.len(),
            failures.join("\n")
        );
        for target in 0..target_count {
            assert!(
                self.request_count_for(target) >= MIN_REQUESTS,
                "no load on target {target}: the result is meaningless"
            );
        }
    }
}
