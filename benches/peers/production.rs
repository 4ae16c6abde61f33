//! Verifies that a proxy does all the work of the production cases.
//!
//! Each proxy writes an access log to a file, enforces a rate limit per client that is never
//! reached, retries failed requests, sends the forwarding headers with a request ID, and adds one
//! response header. tidegate also shares its rate limit with a second node.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::BoxError;
use crate::http1::{fetch, fetch_metrics};
use crate::proxies::Proxy;
use crate::servers::WorkDir;

/// The header that every proxy adds to responses.
pub(crate) const RESPONSE_HEADER: (&str, &str) = ("strict-transport-security", "max-age=63072000");

/// The file in which the backend logs each request for `/unavailable`.
const ATTEMPTS_LOG: &str = "attempts.log";
/// The time allowed for a log to be flushed or for the cluster to form.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The locations that [`verify_features`] needs in the backend's `server` block.
pub(crate) fn backend_locations(dir: &WorkDir) -> String {
    format!(
        "location = /headers {{ return 200 \"$http_host $http_x_forwarded_for $http_x_forwarded_proto $http_x_request_id\"; }} \
         location = /unavailable {{ access_log {}; return 503; }}",
        dir.path(ATTEMPTS_LOG).display()
    )
}

/// Checks the headers in both directions and one retry, and waits for tidegate's cluster to form.
pub(crate) fn verify_features(proxy: &Proxy, dir: &WorkDir) -> Result<(), BoxError> {
    let response = fetch(proxy.address, "/headers")?.to_ascii_lowercase();
    let (name, value) = RESPONSE_HEADER;
    if !response.contains(&format!("\r\n{name}: {value}\r\n")) {
        return Err(format!("the response has no {name} header: {response}").into());
    }
    let request_id = response.split_once("\r\n\r\nbench 127.0.0.1 http ").map(|(_, id)| id);
    if request_id.is_none_or(|id| id.len() < 32) {
        return Err(
            format!("the backend did not receive all forwarding headers: {response}").into()
        );
    }

    let attempts_log = dir.path(ATTEMPTS_LOG);
    let offset = fs::metadata(&attempts_log)?.len();
    fetch(proxy.address, "/unavailable")?;
    wait_for_count("attempts after a 503", 2, || count_lines(&attempts_log, offset))?;

    let Some(admin) = proxy.admin else { return Ok(()) };
    wait_for_count("cluster members", 2, || read_metric(admin, "tidegate_members{state=\"alive\"}"))
}

/// The work that a proxy had done at the start of a round.
pub(crate) struct WorkDone<'a> {
    access_log: &'a Path,
    access_log_length: u64,
    /// The requests that the rate limit has admitted. Only tidegate reports this number.
    admitted: u64,
}

impl WorkDone<'_> {
    /// Reads the current state, or returns `None` if `proxy` is not part of a production case.
    pub(crate) fn read(proxy: &Proxy) -> Result<Option<WorkDone<'_>>, BoxError> {
        let Some(access_log) = &proxy.access_log else { return Ok(None) };
        Ok(Some(WorkDone {
            access_log,
            access_log_length: fs::metadata(access_log)?.len(),
            admitted: proxy.admin.map(admitted_requests).transpose()?.unwrap_or(0),
        }))
    }

    /// Checks that the proxy has since logged `requests` requests, and that tidegate has counted
    /// them toward its rate limit.
    pub(crate) fn verify_increase(&self, proxy: &Proxy, requests: u64) -> Result<(), BoxError> {
        wait_for_count("access log lines", requests, || {
            count_lines(self.access_log, self.access_log_length)
        })?;
        let Some(admin) = proxy.admin else { return Ok(()) };
        wait_for_count("requests admitted by the rate limit", requests, || {
            Ok(admitted_requests(admin)?.saturating_sub(self.admitted))
        })
    }
}

/// Polls `count` until it reaches `expected`.
pub(crate) fn wait_for_count(
    description: &str,
    expected: u64,
    count: impl Fn() -> Result<u64, BoxError>,
) -> Result<(), BoxError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let actual = count()?;
        if actual >= expected {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("expected {expected} {description}, found {actual}").into());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The number of lines in the file at `path`, starting at byte `offset`.
fn count_lines(path: &Path, offset: u64) -> Result<u64, BoxError> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let (mut reader, mut lines) = (BufReader::with_capacity(1 << 16, file), 0);
    while reader.skip_until(b'\n')? > 0 {
        lines += 1;
    }
    Ok(lines)
}

fn admitted_requests(admin: SocketAddr) -> Result<u64, BoxError> {
    read_metric(admin, "tidegate_limit_admitted_total{rule=\"bench\"}")
}

/// The value of `series`, which is a metric name with all its labels.
pub(crate) fn read_metric(admin: SocketAddr, series: &str) -> Result<u64, BoxError> {
    let metrics = fetch_metrics(admin)?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
    value.ok_or_else(|| format!("tidegate did not report {series}").into())
}
