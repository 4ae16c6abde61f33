//! Short transfers under cluster-wide bandwidth limits. The simulations check the exact rates.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::node::cluster::start_three_nodes;
use crate::node::world::TestNode;
use crate::support::backend::Backend;

const RATE: usize = 64 * 1024;

/// Echoes `size` bytes through `node`, and returns the time that it took.
async fn echo(node: &TestNode, size: usize) -> Duration {
    let mut stream = TcpStream::connect(node.address(8001)).await.unwrap();
    let (started_at, mut data) = (Instant::now(), vec![7; size]);
    stream.write_all(&data).await.unwrap();
    stream.read_exact(&mut data).await.unwrap();
    started_at.elapsed()
}

async fn check_limit(side: &str, direction: &str) {
    let backend = Backend::echo().await;
    let limit = format!("{{ scope: cluster, {side}: {{ {direction}_per_sec: {RATE} }} }}");
    let rule = format!("backends: [\"{}\"], bandwidth_limit: {limit}", backend.address);
    let nodes = start_three_nodes(&rule).await;

    // A loaded host can delay any transfer, so one round at 75% of the rate is enough.
    for round in 1.. {
        let mut elapsed = Duration::ZERO;
        for node in &nodes {
            elapsed += echo(node, RATE / 4).await;
        }
        if elapsed < Duration::from_secs(1) {
            break;
        }
        assert!(round < 20, "{side} {direction}: {elapsed:?}");
    }

    // These transfers take 3 s at the shared rate, and 1 s if each node allows the full rate.
    let times = join_all(nodes.iter().map(|node| echo(node, RATE))).await;
    assert!(times.iter().any(|time| time.as_secs() >= 2), "{side} {direction}: {times:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn short_transfers_get_the_full_rate_and_parallel_transfers_share_it() {
    let limits = ["client", "backend"].map(|side| [(side, "upload"), (side, "download")]);
    join_all(limits.concat().into_iter().map(|(side, direction)| check_limit(side, direction)))
        .await;
}
