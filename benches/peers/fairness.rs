//! Measures fairness between streams that download the same file on one connection.

use std::cell::RefCell;
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::BoxError;
use crate::http2::{Client, get};

/// The path that each stream requests, and the response length.
const PATH_AND_LENGTH: (&str, usize) = ("/256k", 256 << 10);

/// How evenly streams were served.
pub(crate) struct Fairness {
    /// Jain's fairness index when half of all bytes had arrived: 1 for equal shares, and 1/n if one
    /// stream received everything.
    pub jain_index: f64,
    /// The smallest share at that point, as a fraction of the mean.
    pub min_share: f64,
    /// Seconds until the first stream finished.
    pub first_finished_s: f64,
    /// Seconds until all streams finished.
    pub last_finished_s: f64,
}

/// Runs `streams` concurrent downloads.
pub(crate) fn measure(client: &Client, streams: usize) -> Result<Fairness, BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let connection = client.open().await?;
        // The proxy's stream limit is known once the first response has arrived.
        get(&connection, "/", |_| {}).await?;
        if connection.current_max_send_streams() < streams {
            return Err(format!(
                "only {} concurrent streams are allowed",
                connection.current_max_send_streams()
            )
            .into());
        }
        let progress = RefCell::new(Progress::new(streams));
        let (start, mut finish_times) = (Instant::now(), Vec::with_capacity(streams));
        let mut downloads: FuturesUnordered<_> = (0..streams)
            .map(|index| {
                get(&connection, PATH_AND_LENGTH.0, {
                    let progress = &progress;
                    move |length| progress.borrow_mut().add(index, length)
                })
            })
            .collect();
        while let Some(result) = downloads.next().await {
            result?;
            finish_times.push(start.elapsed().as_secs_f64());
        }
        drop(downloads);
        let at_half = progress.into_inner().at_half.ok_or("nothing was downloaded")?;
        let (sum, squares) = at_half.iter().fold((0.0, 0.0), |(sum, squares), received| {
            let received = *received as f64;
            (sum + received, squares + received * received)
        });
        let (count, min_received) =
            (streams as f64, at_half.iter().min().copied().unwrap_or(0) as f64);
        Ok(Fairness {
            jain_index: sum * sum / (count * squares),
            min_share: min_received / (sum / count),
            first_finished_s: finish_times.first().copied().unwrap_or(0.0),
            last_finished_s: finish_times.last().copied().unwrap_or(0.0),
        })
    })
}

/// The bytes received by each stream.
struct Progress {
    received: Vec<usize>,
    bytes_until_half: usize,
    /// A snapshot of `received` when half of all bytes had arrived.
    at_half: Option<Vec<usize>>,
}

impl Progress {
    fn new(streams: usize) -> Progress {
        Progress {
            received: vec![0; streams],
            bytes_until_half: streams * PATH_AND_LENGTH.1 / 2,
            at_half: None,
        }
    }

    /// Counts `length` bytes for `stream`, and takes the snapshot once half of all bytes arrived.
    fn add(&mut self, stream: usize, length: usize) {
        self.received[stream] += length;
        self.bytes_until_half = self.bytes_until_half.saturating_sub(length);
        if self.bytes_until_half == 0 && self.at_half.is_none() {
            self.at_half = Some(self.received.clone());
        }
    }
}
