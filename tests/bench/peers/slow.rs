//! Measures the effect of unread streams on fast requests on the same connection.

use std::time::{Duration, Instant};

use crate::Fault;
use crate::http2::{Client, get, hold};
use crate::process::Running;

/// The path for slow streams. The response is much larger than the stream window.
const PATH: &str = "/1m";
/// The default HTTP/2 stream window, which most clients keep.
const WINDOW: u32 = 65_535;
/// The time allowed for a proxy to fill its buffers from the backend.
const SETTLE: Duration = Duration::from_secs(1);
/// The number of sequential fast requests.
const QUICK: usize = 2000;

/// The cost of slow streams.
pub(crate) struct Costs {
    /// The proxy's private memory per slow stream, in KB.
    pub memory: Option<f64>,
    /// The p99 latency of fast requests without slow streams, in milliseconds.
    pub before: f64,
    /// The p99 latency of fast requests alongside slow streams, in milliseconds.
    pub beside: f64,
}

/// Starts `streams` downloads that are never read, and sends small requests alongside them.
pub(crate) fn beside(
    client: &Client,
    streams: usize,
    proxy: Option<&Running>,
) -> Result<Costs, Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let memory = || proxy.map(|running| running.private_memory() as f64);
    runtime.block_on(async {
        let connection = client.open_with(WINDOW).await?;
        let quick = async || {
            let mut times = Vec::with_capacity(QUICK);
            for _ in 0..QUICK {
                let start = Instant::now();
                get(&connection, "/", |_| {}).await?;
                times.push(start.elapsed().as_secs_f64() * 1e3);
            }
            times.sort_by(f64::total_cmp);
            Ok::<_, Fault>(times[QUICK * 99 / 100])
        };
        let (before, empty) = (quick().await?, memory());
        let mut held = Vec::with_capacity(streams);
        for _ in 0..streams {
            held.push(hold(&connection, PATH).await?);
        }
        tokio::time::sleep(SETTLE).await;
        let memory = memory().zip(empty);
        let memory = memory.map(|(full, empty)| (full - empty) / streams as f64 / 1000.0);
        Ok(Costs { memory, before, beside: quick().await? })
    })
}
