//! Measures the effect of unread streams on fast requests on the same connection.

use std::time::{Duration, Instant};

use crate::BoxError;
use crate::http2::{Client, get, get_headers};
use crate::process::ChildProcess;

/// The path for slow streams. The response is much larger than the stream window.
const PATH: &str = "/1m";
/// The default HTTP/2 stream window, which most clients keep.
const STREAM_WINDOW: u32 = 65_535;
/// The time allowed for a proxy to fill its buffers from the backend.
const BUFFER_FILL_DELAY: Duration = Duration::from_secs(1);
/// The number of sequential fast requests.
const FAST_REQUESTS: usize = 2000;

/// The cost of slow streams.
pub(crate) struct SlowStreamCosts {
    /// The proxy's private memory per slow stream, in KB.
    pub memory: Option<f64>,
    /// The p99 latency of fast requests without slow streams, in milliseconds.
    pub baseline_p99: f64,
    /// The p99 latency of fast requests alongside slow streams, in milliseconds.
    pub loaded_p99: f64,
}

/// Starts `streams` downloads that are never read, and sends small requests alongside them.
pub(crate) fn measure(
    client: &Client,
    streams: usize,
    proxy: Option<&ChildProcess>,
) -> Result<SlowStreamCosts, BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let memory = || proxy.map(|process| process.private_memory() as f64);
    runtime.block_on(async {
        let connection = client.open_with_window(STREAM_WINDOW).await?;
        let measure_p99 = async || {
            let mut times = Vec::with_capacity(FAST_REQUESTS);
            for _ in 0..FAST_REQUESTS {
                let start = Instant::now();
                get(&connection, "/", |_| {}).await?;
                times.push(start.elapsed().as_secs_f64() * 1e3);
            }
            times.sort_by(f64::total_cmp);
            Ok::<_, BoxError>(times[FAST_REQUESTS * 99 / 100])
        };
        let (baseline_p99, memory_before) = (measure_p99().await?, memory());
        let mut unread_streams = Vec::with_capacity(streams);
        for _ in 0..streams {
            unread_streams.push(get_headers(&connection, PATH).await?);
        }
        tokio::time::sleep(BUFFER_FILL_DELAY).await;
        let memory = memory().zip(memory_before);
        let memory = memory.map(|(memory_after, memory_before)| {
            (memory_after - memory_before) / streams as f64 / 1000.0
        });
        Ok(SlowStreamCosts { memory, baseline_p99, loaded_p99: measure_p99().await? })
    })
}
