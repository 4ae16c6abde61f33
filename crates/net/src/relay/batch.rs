//! Batches wakeups during long transfers by setting `SO_RCVLOWAT` to [`BATCH_SIZE`] bytes. Waking for
//! every segment accounts for 25% of the CPU cost of a bulk transfer.
//!
//! If the sender pauses in the middle of a batch, a timer restores the normal watermark so that the
//! data is not stranded. Batching is retried only after the total transferred has doubled. A bursty
//! stream is therefore delayed by [`BATCH_TIMEOUT`] a few times in total, not once per burst.

use std::future::Future;
use std::io;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

use tidegate_base::common::time;

/// The number of bytes that triggers a wakeup.
const BATCH_SIZE: libc::c_int = 512 * 1024;
/// Maximum wait for a batch. Below 2 Gbit/s, batching gains little.
const BATCH_TIMEOUT: Duration = Duration::from_millis(2);

/// The batching state of one direction.
pub(super) struct Batching {
    enabled: bool,
    /// The byte count at which batching is retried.
    retry_at: u64,
    /// When the source was last drained.
    drained_at: Instant,
    timer: Pin<Box<Sleep>>,
}

impl Batching {
    /// Creates the state with batching off. Requires a Tokio runtime.
    pub(super) fn new() -> Self {
        Batching {
            enabled: false,
            retry_at: 0,
            drained_at: time::now(),
            timer: Box::pin(sleep(BATCH_TIMEOUT)),
        }
    }

    /// Raises `SO_RCVLOWAT` on the drained `source`, so that the task wakes only for a full batch
    /// of bytes. After a stop, batching resumes only once the total `transferred` reaches
    /// `retry_at`.
    pub(super) fn start_batch(&mut self, source: &TcpStream, transferred: u64) {
        if !self.enabled && transferred >= self.retry_at {
            self.enabled = set_low_watermark(source, BATCH_SIZE).is_ok();
        }
        self.drained_at = time::now();
    }

    /// Stops batching if the batch takes too long. The timer is rearmed only when it fires, because
    /// rearming can cost a system call.
    pub(super) fn poll_timeout(
        &mut self,
        cx: &mut Context<'_>,
        source: &TcpStream,
        transferred: u64,
    ) {
        while self.enabled && self.timer.as_mut().poll(cx).is_ready() {
            let deadline = self.drained_at + BATCH_TIMEOUT;
            if deadline <= time::now() {
                self.stop(source, transferred);
            } else {
                self.timer.as_mut().reset(deadline.into());
            }
        }
    }

    /// Restores the normal watermark. The kernel wakes the task immediately if data is queued.
    pub(super) fn stop(&mut self, source: &TcpStream, transferred: u64) {
        if self.enabled {
            self.enabled = false;
            self.retry_at = transferred.saturating_mul(2);
            // Setting the option succeeded before, so this cannot reasonably fail.
            let _ = set_low_watermark(source, 1);
        }
    }
}

/// Sets `SO_RCVLOWAT`, which socket2 does not support.
fn set_low_watermark(socket: &TcpStream, bytes: libc::c_int) -> io::Result<()> {
    // SAFETY: the kernel reads one `c_int`, and `bytes` outlives the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_RCVLOWAT,
            (&raw const bytes).cast(),
            size_of_val(&bytes) as libc::socklen_t,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    async fn socket_pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let reader = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (reader, listener.accept().await.unwrap().0)
    }

    /// A few bytes do not wake the reader until the batch timer fires. Batching then stays off
    /// until the transferred total has doubled, here from 1000 to 2000 bytes.
    #[tokio::test]
    async fn partial_batch_is_delivered_after_the_timeout() {
        let (reader, mut writer) = socket_pair().await;
        let mut batching = Batching::new();
        batching.start_batch(&reader, 1000);
        assert!(batching.enabled);
        writer.write_all(b"a tail").await.unwrap();
        let without_timer = timeout(BATCH_TIMEOUT * 10, reader.readable()).await;
        assert!(without_timer.is_err(), "woken for less than a batch");

        batching.start_batch(&reader, 1000);
        let with_timer = poll_fn(|cx| {
            batching.poll_timeout(cx, &reader, 1000);
            reader.poll_read_ready(cx).map(|ready| ready.unwrap())
        });
        timeout(Duration::from_secs(5), with_timer)
            .await
            .expect("the partial batch was not delivered");
        assert!(!batching.enabled);
        batching.start_batch(&reader, 1999);
        assert!(!batching.enabled, "batching resumed too soon");
        batching.start_batch(&reader, 2000);
        assert!(batching.enabled, "batching did not resume");
    }

    #[tokio::test]
    async fn eof_wakes_the_reader_immediately() {
        let (reader, writer) = socket_pair().await;
        let mut batching = Batching::new();
        batching.start_batch(&reader, 1000);
        drop(writer);
        let woken = poll_fn(|cx| match reader.poll_read_ready(cx) {
            Poll::Ready(ready) => Poll::Ready(ready.is_ok()),
            Poll::Pending => Poll::Pending,
        });
        assert!(timeout(Duration::from_secs(5), woken).await.expect("EOF not detected"));
    }
}
