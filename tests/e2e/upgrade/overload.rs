//! An upgrade during an overload keeps the limits that `auto` has learned.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;

use super::traffic::SetOnDrop;
use super::{TIMEOUT, UpgradableNode, get};
use crate::harness::node::http_get;
use crate::harness::test_cluster::{Gossip, NODE_NAMES, TestCluster};
use crate::harness::{acquire_permit, wait_until};

const WORKERS: usize = 2;
const WORK: Duration = Duration::from_millis(100);
const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

#[test]
#[ignore = "sends a surge for several seconds"]
fn learned_limit_persists_across_an_upgrade() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    for size in [1, 3] {
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let cluster = start_cluster(size, listener.local_addr().unwrap());
        runtime.spawn(serve(listener));
        let addresses = &cluster.web[..size];
        for address in addresses.iter().cycle().take(18) {
            assert_eq!(get(*address, "/"), 200);
        }
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let _stop = SetOnDrop(&stop);
            scope.spawn(|| send_surge(addresses, &stop));
            let (node, _) = wait_until("a node lowers its limit", TIMEOUT, || {
                cluster.nodes.iter().find(|node| has_limit(node))
            });
            node.upgrade();
            assert!(has_limit(node), "{size} nodes");
        });
    }
}

fn start_cluster(size: usize, backend: SocketAddr) -> TestCluster<UpgradableNode> {
    let ips = vec![Ipv4Addr::LOCALHOST; size];
    let mut cluster = TestCluster::without_nodes(&ips, Gossip::Encrypted, Vec::new());
    for (index, name) in NODE_NAMES[..size].iter().enumerate() {
        let config = format!(
            "workers: 1
rules:
  - name: web
    listen: '{}'
    protocol: http
    backends: ['{backend}']
    backend_connection_limit: auto
    health_check: {{ type: none }}
{}",
            cluster.web[index],
            cluster.cluster_section(index, &cluster.gossip[..1])
        );
        cluster.nodes.push(UpgradableNode::start(name, &config));
    }
    cluster
}

async fn serve(listener: TcpListener) {
    let workers = Arc::new(Semaphore::new(WORKERS));
    while let Ok((mut stream, _)) = listener.accept().await {
        let workers = Arc::clone(&workers);
        tokio::spawn(async move {
            let mut lines = BufReader::new(&mut stream).lines();
            while lines
                .next_line()
                .await
                .is_ok_and(|line| line.is_some_and(|line| !line.is_empty()))
            {}
            let _worker = workers.acquire().await;
            tokio::time::sleep(WORK).await;
            let _ = stream.write_all(OK).await;
        });
    }
}

/// Sends twice the capacity of the backend until `stop` is set.
fn send_surge(addresses: &[SocketAddr], stop: &AtomicBool) {
    for &address in addresses.iter().cycle().take_while(|_| !stop.load(Relaxed)) {
        thread::spawn(move || http_get(address, "/"));
        thread::sleep(WORK / (2 * WORKERS as u32));
    }
}

fn has_limit(node: &UpgradableNode) -> bool {
    node.metric("tidegate_backend_connection_limit", &[]).is_some()
}
