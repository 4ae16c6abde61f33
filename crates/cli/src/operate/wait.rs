//! The `--wait` option of `tidegate drain` and `tidegate split`.

use std::time::Duration;

use clap::{ArgGroup, Args};
use tidegate_admin::ClientError;
use tidegate_base::common::text::masked_lines;
use tidegate_base::common::time;

use crate::admin_api::parse_duration_arg;
use crate::console::print_note;

/// Time limit for a request in which the node waits for health checks, and then for its peers.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause after the first poll. It doubles up to [`MAX_POLL_INTERVAL`].
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A cut is repeated at this interval, because a node may have missed it.
const CUT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("waiting").multiple(true)))]
pub(super) struct WaitArgs {
    /// Wait until the backends that lose their traffic have no connections on any node
    #[arg(long, group = "waiting")]
    wait: bool,
    /// Wait, and close the WebSockets, streams and other connections that remain after this time
    #[arg(long, value_name = "DURATION", group = "waiting", value_parser = parse_duration_arg)]
    cut_after: Option<Duration>,
    /// Fail if a wait has not finished within this time, in addition to `--cut-after`
    #[arg(long, value_name = "DURATION", default_value = "5m", requires = "waiting", value_parser = parse_duration_arg)]
    timeout: Duration,
}

/// Why a wait has failed.
pub(super) enum WaitError {
    /// The node has rejected a poll.
    Rejected(ClientError),
    /// The time is up. The text has the duration, followed by a line for each thing that remains.
    TimedOut(String),
}

impl WaitArgs {
    pub(super) fn is_enabled(&self) -> bool {
        self.wait || self.cut_after.is_some()
    }

    /// Calls `poll` until it reports that nothing remains.
    pub(super) async fn until_complete(
        &self,
        subject: &str,
        poll: impl AsyncFnMut() -> Result<Vec<String>, ClientError>,
    ) -> Result<(), WaitError> {
        poll_until_complete(subject, self.timeout, poll).await
    }

    /// Like [`WaitArgs::until_complete`], and calls `cut` if something remains after `--cut-after`.
    pub(super) async fn until_idle(
        &self,
        subject: &str,
        poll: impl AsyncFn() -> Result<Vec<String>, ClientError>,
        cut: impl AsyncFn() -> Result<(), ClientError>,
    ) -> Result<(), WaitError> {
        let (started_at, mut next_cut) = (time::now(), self.cut_after);
        let poll_and_cut = async || -> Result<_, ClientError> {
            let (remaining, elapsed) = (poll().await?, time::now() - started_at);
            if remaining.is_empty() || next_cut.is_none_or(|delay| elapsed < delay) {
                return Ok(remaining);
            }
            cut().await?;
            next_cut = Some(elapsed + CUT_INTERVAL);
            poll().await
        };
        let timeout = self.timeout.saturating_add(self.cut_after.unwrap_or_default());
        poll_until_complete(subject, timeout, poll_and_cut).await
    }
}

async fn poll_until_complete(
    subject: &str,
    timeout: Duration,
    mut poll: impl AsyncFnMut() -> Result<Vec<String>, ClientError>,
) -> Result<(), WaitError> {
    let (started_at, mut interval) = (time::now(), MIN_POLL_INTERVAL);
    loop {
        let remaining = match poll().await {
            Ok(remaining) if remaining.is_empty() => return Ok(()),
            Ok(remaining) => masked_list(&remaining),
            Err(error @ (ClientError::Rejected(..) | ClientError::Unauthorized(..))) => {
                return Err(WaitError::Rejected(error));
            }
            // The node may be restarting.
            Err(error) => masked_list(&[error.to_string()]),
        };
        if time::now() - started_at >= timeout {
            let timeout = humantime::format_duration(timeout);
            return Err(WaitError::TimedOut(format!("{timeout}:{remaining}")));
        }
        if interval == MIN_POLL_INTERVAL {
            print_note(format_args!("waiting for {subject}:{remaining}"));
        }
        tokio::time::sleep(interval).await;
        interval = (interval * 2).min(MAX_POLL_INTERVAL);
    }
}

/// Puts each entry on an indented line. Control characters are masked, because the entries can quote
/// the responses of backends.
fn masked_list(entries: &[String]) -> String {
    let lines: String = entries.iter().map(|entry| format!("\n  {entry}")).collect();
    masked_lines(&lines).to_string()
}
