//! The access log: one line per TCP session or HTTP request, written by one thread for all workers.
//!
//! ```text
//!   workers ── push ──▶ queue (bounded) ── every few ms ──▶ writer thread ──▶ file, stdout or syslog
//!                         │ full: dropped and counted
//! ```
//!
//! Workers queue unformatted records and never wait for the disk. The cost is a short lock, and a
//! wakeup if the writer was idle.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::mem;
use std::os::fd::AsFd;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tidegate_base::common::time;
use tidegate_http::log_options::LogOptions;

use crate::plan::{AccessLogFormat, AccessLogOutput, AccessLogPlan};

mod fields;
mod file;
mod format;
mod output;
mod record;
mod syslog;
pub mod tap;
mod timestamps;

pub use format::is_built_in_field;
use output::Output;
pub(crate) use record::{BackendNames, Record, RequestDetails, TlsDetails};
use syslog::Syslog;
use timestamps::Timestamps;

const LOG_TARGET: &str = "tidegate::proxy::access_log";

/// Maximum number of queued lines.
const MAX_QUEUED: usize = 16 * 1024;
/// How long the writer collects records before it writes them.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// How long closing waits for the writer to flush. A pipe without a reader must not block a
/// shutdown or a reload.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between attempts to write to a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long a closed log keeps trying. It leaves time to clean up within [`CLOSE_TIMEOUT`].
const CLOSE_RETRY_TIMEOUT: Duration = Duration::from_millis(900);

/// An open access log. Dropping the last reference waits up to 1 s for queued lines to be written.
#[derive(Debug)]
pub struct AccessLog {
    plan: AccessLogPlan,
    options: Arc<LogOptions>,
    queue: Arc<LogQueue>,
    writer: Mutex<Option<Writer>>,
}

#[derive(Debug)]
struct Writer {
    thread: JoinHandle<()>,
    /// Disconnects when the thread ends, even by a panic.
    exited: mpsc::Receiver<Infallible>,
}

/// The queue between the workers and the writer.
#[derive(Debug, Default)]
// The alignment keeps other allocations off the cache line of the lock.
#[repr(align(64))]
struct LogQueue {
    pending: Mutex<LogBatch>,
    /// Notified on the first record for an idle writer, on reopen and on close.
    wakeup: Condvar,
    dropped: AtomicU64,
}

#[derive(Debug, Default)]
struct LogBatch {
    records: Vec<Record>,
    /// The writer waits without a timeout, so the next record must wake it.
    is_writer_idle: bool,
    reopen: bool,
    closed_at: Option<Instant>,
}

impl AccessLog {
    /// Opens the output of `plan` and starts the writer.
    ///
    /// # Errors
    /// The file cannot be opened for appending, or the thread cannot be spawned.
    pub fn open(plan: &AccessLogPlan) -> io::Result<Arc<AccessLog>> {
        AccessLog::open_with(plan, Arc::default())
    }

    /// Like [`AccessLog::open`], with added fields, masked values and skipped requests.
    pub fn open_with(plan: &AccessLogPlan, options: Arc<LogOptions>) -> io::Result<Arc<AccessLog>> {
        let queue = Arc::new(LogQueue::default());
        let format = plan.format;
        let writer = match plan.output.clone() {
            AccessLogOutput::Stdout => Writer::for_file(&queue, format, || duplicate(io::stdout())),
            AccessLogOutput::Stderr => Writer::for_file(&queue, format, || duplicate(io::stderr())),
            AccessLogOutput::File(path) => {
                Writer::for_file(&queue, format, move || file::open(&path))
            }
            AccessLogOutput::Syslog(target) => {
                let syslog = Syslog::new(target, format);
                Writer::start(&queue, move |queue| run_syslog_writer(queue, syslog))
            }
        }?;
        let writer = Mutex::new(Some(writer));
        Ok(Arc::new(AccessLog { plan: plan.clone(), options, queue, writer }))
    }

    /// The settings with which the log was opened.
    pub fn plan(&self) -> &AccessLogPlan {
        &self.plan
    }

    /// The options with which the log was opened.
    pub fn options(&self) -> &Arc<LogOptions> {
        &self.options
    }

    /// Reopens the file before the next line, for log rotation.
    pub fn reopen(&self) {
        self.queue.pending.lock().reopen = true;
        self.queue.wakeup.notify_one();
    }

    /// The number of lines dropped since startup because the writer fell behind or failed.
    pub fn dropped(&self) -> u64 {
        self.queue.dropped.load(Relaxed)
    }

    /// Queues the line of one session or request, unless the `only` option excludes it. If the
    /// queue is full, the line is dropped and counted.
    #[inline]
    pub(crate) fn push(&self, record: Record) {
        if let Some(only) = &self.options.only
            && !only.keeps(record.request.as_ref().map(|request| request.status), record.total)
        {
            return;
        }
        let mut pending = self.queue.pending.lock();
        if pending.records.len() >= MAX_QUEUED {
            drop(pending);
            self.queue.dropped.fetch_add(1, Relaxed);
            return;
        }
        let was_idle = mem::take(&mut pending.is_writer_idle);
        pending.records.push(record);
        drop(pending);
        if was_idle {
            self.queue.wakeup.notify_one();
        }
    }
}

impl Drop for AccessLog {
    fn drop(&mut self) {
        self.queue.pending.lock().closed_at = Some(time::now());
        self.queue.wakeup.notify_one();
        let Some(writer) = self.writer.lock().take() else { return };
        if writer.exited.recv_timeout(CLOSE_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::error!(target: LOG_TARGET, "access log output is blocked; the last lines are lost");
            return;
        }
        // If the writer panicked, the message is already on stderr.
        let _ = writer.thread.join();
    }
}

impl Writer {
    /// Starts a writer for the file that `open` returns. Reopening the log calls `open` again.
    fn for_file(
        queue: &Arc<LogQueue>,
        format: AccessLogFormat,
        open: impl Fn() -> io::Result<File> + Send + 'static,
    ) -> io::Result<Writer> {
        let output = open()?;
        Writer::start(queue, move |queue| run_writer(queue, format, output, &open))
    }

    /// Spawns the thread on which `run` writes the records in `queue`.
    fn start(
        queue: &Arc<LogQueue>,
        run: impl FnOnce(&LogQueue) + Send + 'static,
    ) -> io::Result<Writer> {
        let (alive, exited) = mpsc::channel();
        let queue = Arc::clone(queue);
        let thread = thread::Builder::new().name("access-log".to_owned()).spawn(move || {
            let _alive = alive;
            run(&queue);
        })?;
        Ok(Writer { thread, exited })
    }
}

/// The writer thread's loop: formats and writes each batch of records until the log is closed. Only
/// the first failure in a row is logged.
fn run_writer(
    queue: &LogQueue,
    format: AccessLogFormat,
    file: File,
    open: &dyn Fn() -> io::Result<File>,
) {
    let mut output = Output::new(file);
    let mut batch = Vec::new();
    let mut times = Timestamps::default();
    let mut is_failing = false;
    loop {
        let (must_reopen, closing) = queue.next_batch(&mut batch);
        if must_reopen {
            reopen(&mut output, open);
        }
        for record in &batch {
            format::write_line(format, record, &mut times, &mut output.lines);
        }
        match output.flush() {
            // An empty batch does not show that the output has recovered.
            Ok(()) => is_failing &= batch.is_empty(),
            Err(error) => {
                if !mem::replace(&mut is_failing, true) {
                    tracing::error!(target: LOG_TARGET, %error, "cannot write the access log");
                }
                if output.can_recover() {
                    retry(queue, &mut output, open);
                }
                queue.dropped.fetch_add(output.discard(), Relaxed);
            }
        }
        if closing {
            return;
        }
    }
}

/// Repeats a failed write until it succeeds, or the log must close. New lines wait in the queue.
fn retry(queue: &LogQueue, output: &mut Output, open: &dyn Fn() -> io::Result<File>) {
    loop {
        let mut pending = queue.pending.lock();
        if pending.closed_at.is_some_and(|at| time::now() >= at + CLOSE_RETRY_TIMEOUT) {
            return;
        }
        queue.wakeup.wait_for(&mut pending, RETRY_INTERVAL);
        let must_reopen = mem::take(&mut pending.reopen);
        drop(pending);
        // A rotated file gets the rest of its last line if there is room by now.
        let is_written = output.flush().is_ok();
        if must_reopen {
            reopen(output, open);
        }
        if is_written {
            return;
        }
    }
}

fn reopen(output: &mut Output, open: &dyn Fn() -> io::Result<File>) {
    match open() {
        Ok(file) => output.switch_to(file),
        Err(error) => {
            tracing::error!(target: LOG_TARGET, %error, "cannot reopen the access log; still writing to the old file")
        }
    }
}

/// The writer thread's loop for syslog, which has nothing to reopen.
fn run_syslog_writer(queue: &LogQueue, mut syslog: Syslog) {
    let mut batch = Vec::new();
    loop {
        let (_, closing) = queue.next_batch(&mut batch);
        let lost = syslog.send_batch(time::now(), &batch);
        queue.dropped.fetch_add(lost as u64, Relaxed);
        if closing {
            return;
        }
    }
}

impl LogQueue {
    /// Waits for work and replaces the records in `batch`. Returns whether to reopen first and whether
    /// to exit afterwards.
    fn next_batch(&self, batch: &mut Vec<Record>) -> (bool, bool) {
        // Under load, more records follow soon, and waiting for the first would cost a second wakeup.
        let is_busy = batch.len() > 1;
        batch.clear();
        let mut pending = self.pending.lock();
        while !is_busy
            && pending.records.is_empty()
            && pending.closed_at.is_none()
            && !pending.reopen
        {
            pending.is_writer_idle = true;
            self.wakeup.wait(&mut pending);
        }
        pending.is_writer_idle = false;
        if pending.closed_at.is_none() {
            self.wakeup.wait_for(&mut pending, BATCH_DELAY);
        }
        mem::swap(&mut pending.records, batch);
        (mem::take(&mut pending.reopen), pending.closed_at.is_some())
    }
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

#[cfg(test)]
mod tests;
