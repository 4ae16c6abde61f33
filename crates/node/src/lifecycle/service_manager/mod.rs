//! Reports the node's state to the service manager with the sd_notify(3) protocol: readiness, reloads,
//! shutdown, a status line and watchdog keep-alives. Nothing is sent unless `NOTIFY_SOCKET` is set.

mod address;
mod notifier;
mod watchdog;

use std::convert::Infallible;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::access_file;
use tidegate_base::common::text::phrases::pluralize;
use tidegate_base::common::text::{first_fault, steers};
use tidegate_net::monotonic_clock;
use tidegate_proxy::Workers;
use tokio::time::{sleep, timeout};

pub use self::address::{NotifyAddress, NotifyAddressError};
use self::notifier::Notifier;
use super::upgrade::ProcessGroup;
use crate::change::reload_status::ReloadStatus;
use crate::services::readiness::Readiness;
use crate::state::NodeHandles;
use crate::storage::disk_queue::DiskQueue;

const LOG_TARGET: &str = "tidegate::node::service_manager";

/// Time between two requests to extend the stop timeout.
const EXTEND_INTERVAL: Duration = Duration::from_secs(2);
/// The extension requested each time. Several requests may be lost, and a hung node is still killed soon.
const DRAIN_EXTENSION: Duration = Duration::from_secs(20);
/// Maximum time by which pending notifications delay the exit.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of characters of a configuration error in the status line.
const MAX_ERROR_LENGTH: usize = 160;

/// Process-wide, like the environment that configures it.
static NOTIFIER: LazyLock<Option<Notifier>> = LazyLock::new(|| {
    let value = std::env::var_os("NOTIFY_SOCKET").filter(|value| !value.is_empty())?;
    let address = NotifyAddress::parse(value.as_bytes()).map_err(std::io::Error::other);
    let notifier = address.and_then(Notifier::start);
    notifier
        .inspect_err(
            |error| tracing::warn!(target: LOG_TARGET, ?value, %error, "cannot use NOTIFY_SOCKET"),
        )
        .ok()
});

/// Cleared when another process becomes the main process of the service.
static IS_MAIN_PROCESS: Mutex<bool> = Mutex::new(true);

/// Describes the node to the service manager.
pub(crate) struct StatusReporter {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) admin_address: SocketAddr,
    pub(crate) generated_token: Option<String>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) reload_status: Arc<ReloadStatus>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) access_file_disk: DiskQueue,
}

impl StatusReporter {
    /// Reports that the node is serving, after startup or a reload.
    pub(crate) async fn notify_ready(&self) {
        self.publish_admin_access().await;
        send(format!("READY=1\nSTATUS={}\n", self.status_line()));
    }

    /// Reports that the node is draining, and extends the stop timeout for as long as it is polled.
    pub(crate) async fn notify_draining(&self) -> Infallible {
        let _flush = FlushOnDrop;
        let extension = DRAIN_EXTENSION.as_micros();
        loop {
            let status = self.status_line_with("draining".to_owned());
            send(format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={extension}\nSTATUS={status}\n"));
            sleep(EXTEND_INTERVAL).await;
        }
    }

    /// Writes the admin address and token in use to the file that the service's commands read.
    pub(crate) async fn publish_admin_access(&self) {
        let Some(path) = access_file::path() else { return };
        let admin = &self.node.config.boot_plan.admin;
        let token = self.generated_token.clone().or(self.node.config.plan().admin.token.clone());
        let (file, address, has_tls) = (path.clone(), self.admin_address, admin.tls.is_some());
        let write = move || {
            // The token file is unusable, or its removal needs a restart. The last token may still work.
            if token.is_none() && file.exists() {
                return Ok(());
            }
            access_file::write(&file, address, has_tls, token)
        };
        if let Err(error) = self.access_file_disk.run(write).await.flatten() {
            tracing::warn!(target: LOG_TARGET, ?path, %error, "cannot write TIDEGATE_ADMIN_FILE");
        }
    }

    /// The one-line summary that `systemctl status` shows.
    fn status_line(&self) -> String {
        let state = match self.readiness.check_ready() {
            Ok(()) => "ready".to_owned(),
            Err(_) if self.node.phase.is_draining() => "draining".to_owned(),
            Err(reasons) => format!("not ready: {}", reasons.join("; ")),
        };
        self.status_line_with(state)
    }

    /// Appends the node's counts and its last configuration error to `line`.
    fn status_line_with(&self, mut line: String) -> String {
        let (rules, connections) =
            (self.node.config.plan().rules.len(), self.processes.open_connections());
        let _ = write!(
            line,
            ", {}, {}",
            pluralize(rules, "rule"),
            pluralize(connections, "connection")
        );
        if let Some(cluster) = &self.node.cluster {
            let _ = write!(line, ", {} alive", pluralize(cluster.metrics().alive, "node"));
        }
        if let Some(error) = self.reload_status.status().error {
            let _ = write!(
                line,
                "; the configuration was rejected: {}",
                one_line(&first_fault(&error, "see `tidegate status`"))
            );
        }
        line
    }

    /// Liveness check for the watchdog. Returns "workers" if the worker threads do not respond
    /// within `limit`, "gossip" if gossip has stopped, and `None` if both are running.
    async fn unresponsive_threads(&self, limit: Duration) -> Option<&'static str> {
        if !timeout(limit, self.workers.answer()).await.unwrap_or(false) {
            return Some("workers");
        }
        let is_gossip_running = self.node.phase.is_superseded()
            || self.node.cluster.as_deref().is_none_or(|cluster| cluster.is_running());
        (!is_gossip_running).then_some("gossip")
    }
}

/// Makes `pid` the main process of the service. This process sends nothing afterward.
pub(crate) fn hand_over(pid: u32) {
    let _flush = FlushOnDrop;
    let mut is_main_process = IS_MAIN_PROCESS.lock();
    *is_main_process = false;
    NOTIFIER.iter().for_each(|notifier| notifier.send(format!("MAINPID={pid}\n")));
}

/// Reports that a reload has started. `notify_ready` must follow, even if the reload fails.
pub(crate) fn notify_reloading() {
    // systemd 253 and later require the timestamp.
    send(format!("RELOADING=1\nMONOTONIC_USEC={}\n", monotonic_clock().as_micros()));
}

/// Periodically sends the status line and the watchdog keep-alive, as long as all essential threads
/// respond. This task runs on the control runtime, so a keep-alive covers that thread too.
pub(crate) async fn run_watchdog(reporter: Weak<StatusReporter>) {
    if NOTIFIER.is_none() {
        return;
    }
    let watchdog = watchdog::timeout();
    let interval = watchdog::interval(watchdog);
    let keep_alive = if watchdog.is_some() { "WATCHDOG=1\n" } else { "" };
    // The first keep-alive is sent immediately, because the next upgrade may be less than one
    // interval away.
    loop {
        let Some(reporter) = reporter.upgrade() else { return };
        if !*IS_MAIN_PROCESS.lock() {
            return;
        }
        match reporter.unresponsive_threads(interval).await {
            None => send(format!("{keep_alive}STATUS={}\n", reporter.status_line())),
            Some(threads) => tracing::error!(
                target: LOG_TARGET, threads,
                "threads are unresponsive; the watchdog will restart the node if this persists"
            ),
        }
        drop(reporter);
        sleep(interval).await;
    }
}

/// Queues a notification, unless there is no service manager or another process has become the main
/// process. The lock is held while sending, so that no message follows `MAINPID=`.
fn send(message: String) {
    let is_main_process = IS_MAIN_PROCESS.lock();
    if let Some(notifier) = NOTIFIER.as_ref()
        && *is_main_process
    {
        notifier.send(message);
    }
}

/// Keeps a fast shutdown from ending the process before `STOPPING=1` is sent.
struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        if let Some(notifier) = &*NOTIFIER {
            notifier.flush(FLUSH_TIMEOUT);
        }
    }
}

/// The start of `text`, without line breaks or terminal controls.
fn one_line(text: &str) -> String {
    let first = text.lines().next().unwrap_or_default();
    let mut line: String = first.chars().filter(|c| !steers(*c)).take(MAX_ERROR_LENGTH).collect();
    if line.len() < text.trim_end().len() {
        line.push('…');
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_one_line_without_terminal_controls() {
        assert_eq!(one_line("lb.yaml:3: no"), "lb.yaml:3: no");
        assert_eq!(one_line("lb.yaml:3: \u{1b}[2Jno\nREADY=1"), "lb.yaml:3: [2Jno…");
        assert_eq!(one_line(&"x".repeat(500)).chars().count(), MAX_ERROR_LENGTH + 1);
    }
}
