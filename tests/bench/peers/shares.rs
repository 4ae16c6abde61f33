//! Measures fairness between streams that download the same file on one connection.

use std::cell::RefCell;
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::Fault;
use crate::http2::{Client, get};

/// The path that each stream requests, and the response length.
const PATH: (&str, usize) = ("/256k", 256 << 10);

/// How evenly streams were served.
pub(crate) struct Shares {
    /// Jain's fairness index when half of all bytes had arrived: 1 for equal shares, and 1/n if one
    /// stream received everything.
    pub jain: f64,
    /// The smallest share at that point, as a fraction of the mean.
    pub least: f64,
    /// Seconds until the first stream finished.
    pub first: f64,
    /// Seconds until all streams finished.
    pub last: f64,
}

/// Runs `streams` concurrent downloads.
pub(crate) fn download(client: &Client, streams: usize) -> Result<Shares, Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let connection = client.open().await?;
        // The proxy's stream limit is known once the first response has arrived.
        get(&connection, "/", |_| {}).await?;
        if connection.current_max_send_streams() < streams {
            return Err(format!("only {} at once", connection.current_max_send_streams()).into());
        }
        let progress = RefCell::new(Progress::new(streams));
        let (start, mut ends) = (Instant::now(), Vec::with_capacity(streams));
        let mut downloads: FuturesUnordered<_> = (0..streams)
            .map(|nth| {
                get(&connection, PATH.0, {
                    let progress = &progress;
                    move |length| progress.borrow_mut().add(nth, length)
                })
            })
            .collect();
        while let Some(done) = downloads.next().await {
            done?;
            ends.push(start.elapsed().as_secs_f64());
        }
        drop(downloads);
        let at_half = progress.into_inner().at_half.ok_or("nothing was downloaded")?;
        let (sum, squares) = at_half.iter().fold((0.0, 0.0), |(sum, squares), had| {
            let had = *had as f64;
            (sum + had, squares + had * had)
        });
        let (count, least) = (streams as f64, at_half.iter().min().copied().unwrap_or(0) as f64);
        Ok(Shares {
            jain: sum * sum / (count * squares),
            least: least / (sum / count),
            first: ends.first().copied().unwrap_or(0.0),
            last: ends.last().copied().unwrap_or(0.0),
        })
    })
}

/// The bytes received by each stream.
struct Progress {
    had: Vec<usize>,
    left_to_half: usize,
    /// A snapshot of `had` when half of all bytes had arrived.
    at_half: Option<Vec<usize>>,
}

impl Progress {
    fn new(streams: usize) -> Progress {
        Progress { had: vec![0; streams], left_to_half: streams * PATH.1 / 2, at_half: None }
    }

    fn add(&mut self, stream: usize, length: usize) {
        self.had[stream] += length;
        self.left_to_half = self.left_to_half.saturating_sub(length);
        if self.left_to_half == 0 && self.at_half.is_none() {
            self.at_half = Some(self.had.clone());
        }
    }
}
