//! A node in a cgroup with a memory limit, under ten times the load that fills the cgroup.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{fs, thread};

use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, http_get};
use crate::harness::{Requirement, acquire_permit, free_port, report, report_missing, wait_until};

mod cache;
mod headroom;

const MIB: u64 = 1024 * 1024;
const CGROUP_LIMIT: u64 = 96 * MIB;
const STREAMS_PER_CONNECTION: u32 = 32;
/// Without a memory limit, each of these connections makes the node hold more than 8 MiB, so 12 of
/// them fill the cgroup.
const CONNECTIONS: usize = 120;

#[test]
#[ignore = "makes a cgroup: run with cargo test --test e2e -- --ignored"]
fn node_survives_ten_times_the_load_that_fills_its_cgroup() {
    let Some(_permit) = acquire_permit(&[Requirement::Root, Requirement::IdleHost]) else { return };
    let Some(cgroup) = Cgroup::create() else { return report_missing("a writable memory cgroup") };
    tidegate_net::raise_descriptor_limit().unwrap();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    let backend = runtime.block_on(start_backend());
    let web = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())));
    let config = format!(
        "workers: 2\nrules:\n  - {{ name: web, listen: \"{web}\", protocol: http, \
         compression: true, health_check: {{ type: none }}, backends: [\"{backend}\"] }}\n"
    );
    let mut node = Node::start(Host::local(), "capped", &config);
    node.relaunch_in_cgroup(&cgroup.0);
    node.wait_ready();
    let metric = |name: &str, labels: &[&str]| {
        node.metric(&format!("tidegate_memory_{name}"), labels).expect("the node responds") as u64
    };
    assert_eq!(metric("limit_bytes", &[]), CGROUP_LIMIT * 9 / 10);

    let is_done = Arc::new(AtomicBool::new(false));
    let well_behaved = thread::spawn({
        let is_done = Arc::clone(&is_done);
        move || {
            let mut statuses = Vec::new();
            while !is_done.load(Relaxed) {
                statuses.push(http_get(web, "/small").map(|(status, _)| status));
            }
            statuses
        }
    });
    // Two waves, so that the second one meets a node that is already near its limit.
    let mut clients = Vec::new();
    for _ in 0..2 {
        let closed = metric("closed_connections_total", &[]);
        clients.extend((0..CONNECTIONS / 2).map(|_| request_without_reading(web)));
        let (mut last_used, mut unchanged) = (0, 0);
        wait_until("usage has settled", 3 * DEFAULT_TIMEOUT, || {
            let used = metric("used_bytes", &[]) / MIB;
            unchanged =
                if std::mem::replace(&mut last_used, used) == used { unchanged + 1 } else { 0 };
            (unchanged > 30 && metric("closed_connections_total", &[]) > closed).then_some(())
        });
    }
    is_done.store(true, Relaxed);
    let statuses = well_behaved.join().unwrap();
    let served = statuses.iter().filter(|status| **status == Some(200)).count();
    let closed = metric("closed_connections_total", &[]);
    report(&format!(
        "peak {} of {} MiB; {} responses uncompressed, {closed} of {CONNECTIONS} connections \
         closed, {} requests rejected; {served} of {} well-behaved requests served",
        cgroup.peak() / MIB,
        CGROUP_LIMIT / MIB,
        metric("uncompressed_responses_total", &["limit=\"node\""]),
        metric("rejected_requests_total", &[]),
        statuses.len(),
    ));
    assert!(statuses.iter().all(|status| matches!(status, Some(200 | 503))), "{statuses:?}");
    assert!(served * 2 > statuses.len());
    assert!(closed < CONNECTIONS as u64, "connections that fit stay open");
    assert!(metric("steps_total", &["stop_compressing"]) > 0);
    let log = node.log();
    let position = |step| log.find(&format!("step=\"{step}\"")).unwrap_or(usize::MAX);
    assert!(position("stop_compressing") < position("close_connections"));
    assert!(position("close_connections") < position("reject_requests"));

    drop(clients);
    wait_until("the node has recovered", DEFAULT_TIMEOUT, || {
        (metric("pressure", &[]) == 0).then_some(())
    });
    let mut client = TcpStream::connect(web).unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\n\r\n").unwrap();
    let mut head = [0; 512];
    client.read_exact(&mut head).unwrap();
    assert!(String::from_utf8_lossy(&head).contains("gzip"), "compression has resumed");
}

/// A cgroup with [`CGROUP_LIMIT`] and no swap, removed on drop.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create() -> Option<Cgroup> {
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let v1_path = own.lines().find_map(|line| Some(line.split_once(":memory:/")?.1));
        // In cgroup v2, a cgroup that contains processes cannot have children with limits.
        let (parent, limit_file, swap_file) = match v1_path {
            Some(path) => (
                Path::new("/sys/fs/cgroup/memory").join(path),
                "memory.limit_in_bytes",
                "memory.swappiness",
            ),
            None => ("/sys/fs/cgroup".into(), "memory.max", "memory.swap.max"),
        };
        let cgroup = Cgroup(parent.join(format!("tge2e-memory-{}", std::process::id())));
        fs::create_dir(&cgroup.0).ok()?;
        fs::write(cgroup.0.join(limit_file), CGROUP_LIMIT.to_string()).ok()?;
        // The file is missing if the kernel does not account for swap.
        let _ = fs::write(cgroup.0.join(swap_file), "0");
        Some(cgroup)
    }

    /// The highest usage so far, or 0 if the kernel does not report it.
    fn peak(&self) -> u64 {
        let read = |name| fs::read_to_string(self.0.join(name)).ok()?.trim().parse().ok();
        read("memory.peak").or_else(|| read("memory.max_usage_in_bytes")).unwrap_or(0)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Starts a backend that responds to `/small` with two bytes, and otherwise with endless text.
async fn start_backend() -> SocketAddr {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    // Keeps the kernel's buffers for thousands of connections small.
    socket.set_send_buffer_size(32 * 1024).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let listener = socket.listen(4096).unwrap();
    let address = listener.local_addr().unwrap();
    let text: Arc<[u8]> = (0..256 * 1024).map(|_| b'a' + rand::random::<u8>() % 16).collect();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(respond(socket, Arc::clone(&text)));
        }
    });
    address
}

async fn respond(mut socket: tokio::net::TcpStream, text: Arc<[u8]>) -> std::io::Result<()> {
    let mut request = [0; 4096];
    while socket.read(&mut request).await? > 0 && request.starts_with(b"GET /small") {
        socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await?;
    }
    socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n").await?;
    loop {
        socket.write_all(&text).await?;
    }
}

/// Opens an HTTP/2 connection that requests endless compressed responses and reads none of them.
fn request_without_reading(address: SocketAddr) -> TcpStream {
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const WINDOW_UPDATE: u8 = 8;
    const END_STREAM_AND_HEADERS: u8 = 5;
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let mut frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        bytes.extend([0, 0, payload.len() as u8, kind, flags]);
        bytes.extend(stream.to_be_bytes().iter().chain(payload));
    };
    frame(SETTINGS, 0, 0, &[]);
    frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
    for index in 0..STREAMS_PER_CONNECTION {
        // GET http://a/ with `accept-encoding: zstd`.
        let block = b"\x82\x86\x84\x01\x01a\x0f\x01\x04zstd";
        frame(HEADERS, END_STREAM_AND_HEADERS, 1 + 2 * index, block);
    }
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    // With the segment size of loopback, the kernel would buffer megabytes for each connection.
    socket.set_tcp_mss(1400).unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.connect(&address.into()).unwrap();
    let mut stream = TcpStream::from(socket);
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    stream.write_all(&bytes).unwrap();
    stream
}
