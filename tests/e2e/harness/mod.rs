//! Shared by all end-to-end tests: requirements, scheduling, polling for a state, and running tools
//! with a deadline.

pub(crate) mod backend;
pub(crate) mod blocked_thread;
pub(crate) mod certs;
pub(crate) mod descriptors;
pub(crate) mod disk;
pub(crate) mod echo_connection;
pub(crate) mod host;
pub(crate) mod load;
pub(crate) mod name_server;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod openssl;
pub(crate) mod postgresql;
mod schedule;
pub(crate) mod server;
pub(crate) mod systemd;
pub(crate) mod terminal;
pub(crate) mod test_cluster;
pub(crate) mod tls_client;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use schedule::{Lane, TestPermit};
pub(crate) use tidegate_test_support::ports::free_port;
use tidegate_test_support::wait::poll_for;

/// Where distributions install libfaketime. The dynamic loader expands `$LIB`.
pub(crate) const FAKETIME_LIBRARY: &str = "/usr/$LIB/faketime/libfaketimeMT.so.1";

/// A Pebble that implements renewal information and profiles, which Debian 12's version lacks.
pub(crate) const RECENT_PEBBLE: &str = "pebble-recent";

/// The path of the binary under test, independent of the working directory.
pub(crate) fn binary() -> PathBuf {
    let override_path = std::env::var_os("TIDEGATE_BIN").map(PathBuf::from);
    let path = override_path.unwrap_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_tidegate")));
    std::path::absolute(&path).unwrap_or(path)
}

/// The binary for containers and packages: `TIDEGATE_STATIC_BIN`, or else [`binary`].
pub(crate) fn static_binary() -> PathBuf {
    let Some(path) = std::env::var_os("TIDEGATE_STATIC_BIN") else { return binary() };
    std::path::absolute(&path).unwrap_or_else(|_| path.into())
}

/// The root directory of the repository.
pub(crate) fn repo_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The Markdown files in docs/ and docs/reference/, sorted by path.
pub(crate) fn manual_pages() -> Vec<PathBuf> {
    let list = |directory| std::fs::read_dir(repo_root().join(directory)).unwrap();
    let files = ["docs", "docs/reference"].into_iter().flat_map(list);
    let mut pages: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    pages.sort();
    pages
}

/// A requirement of a test, in addition to the binary.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requirement {
    /// Root privileges, to create and enter namespaces.
    Root,
    /// A program on `PATH`, and the Debian package that provides it.
    Tool(&'static str, &'static str),
    /// A reachable Docker daemon.
    Docker,
    /// A [`static_binary`] that runs in an image without a loader.
    StaticBinary,
    /// The binary of the previous release, in the directory that `TIDEGATE_RELEASES` names.
    EarlierReleases,
    /// [`RECENT_PEBBLE`] on `PATH`.
    RecentPebble,
    /// Exclusive use of a named resource, such as a fixed namespace name. A test names at most one.
    Exclusive(&'static str),
    /// No other test running, because this one measures rates or CPU time.
    IdleHost,
}

impl Requirement {
    /// The scheduling class of a test with this requirement, which limits what runs alongside it.
    fn lane(self) -> Lane {
        match self {
            Requirement::Exclusive(resource) => Lane::Serial(resource),
            // Images and containers have fixed names, and several browsers would starve the other
            // tests of CPU. Chromium also aborts its requests when Docker changes a host address.
            Requirement::Docker | Requirement::Tool("chromium", _) => Lane::Serial("host network"),
            Requirement::IdleHost => Lane::Isolated,
            _ => Lane::Shared,
        }
    }

    /// Returns a message if the requirement is not met.
    fn describe_if_missing(self) -> Option<String> {
        match self {
            Requirement::Root => {
                // SAFETY: geteuid has no preconditions and cannot fail.
                let is_root = unsafe { libc::geteuid() } == 0;
                (!is_root).then(|| "root".into())
            }
            Requirement::Tool(tool, package) => {
                (!is_installed(tool)).then(|| format!("{tool} (apt install {package})"))
            }
            Requirement::Docker => {
                let reachable = try_run(Command::new("docker").arg("info"), Duration::from_secs(60))
                    .is_some_and(|output| output.status.success());
                (!reachable).then(|| "a docker daemon that responds to `docker info`".into())
            }
            Requirement::StaticBinary => (!is_static(&static_binary())).then(|| {
                "a static binary in TIDEGATE_STATIC_BIN (`BUILD_PROFILE=ci deploy/build-static` builds one)"
                    .into()
            }),
            Requirement::EarlierReleases => std::env::var_os("TIDEGATE_RELEASES").is_none().then(|| {
                "the previous release in TIDEGATE_RELEASES (`.ci/run earlier_releases` builds it)".into()
            }),
            Requirement::RecentPebble => (!is_installed(RECENT_PEBBLE)).then(|| {
                format!("Pebble 2.10 or later as {RECENT_PEBBLE} (`.ci/run packages` downloads it)")
            }),
            Requirement::Exclusive(_) | Requirement::IdleHost => None,
        }
    }
}

/// Whether `tool` is on `PATH`, or is the absolute path of a file.
pub(crate) fn is_installed(tool: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(tool).is_file())
}

/// Whether an ELF file is statically linked (has no PT_INTERP program header).
fn is_static(file: &Path) -> bool {
    let Ok(elf) = std::fs::read(file) else { return false };
    let read_le = |offset: usize, width: usize| -> Option<usize> {
        let field = elf.get(offset..offset.checked_add(width)?)?;
        Some(field.iter().rev().fold(0, |value, byte| value << 8 | usize::from(*byte)))
    };
    let read_header_types = || {
        let (table_offset, entry_size, count) = (read_le(32, 8)?, read_le(54, 2)?, read_le(56, 2)?);
        (0..count)
            .map(|index| read_le(table_offset + index * entry_size, 4))
            .collect::<Option<Vec<_>>>()
    };
    elf.starts_with(b"\x7fELF\x02\x01")
        && read_header_types().is_some_and(|header_types| !header_types.contains(&3))
}

/// Blocks until the test may run. Returns `None` and reports the test as skipped if a requirement is
/// missing; with `TIDEGATE_E2E_REQUIRE=1`, the test fails instead.
pub(crate) fn acquire_permit(requirements: &[Requirement]) -> Option<TestPermit> {
    let missing: Vec<String> =
        requirements.iter().filter_map(|requirement| requirement.describe_if_missing()).collect();
    if missing.is_empty() {
        let lane = requirements.iter().map(|requirement| requirement.lane()).max();
        return Some(TestPermit::acquire(lane.unwrap_or(Lane::Shared)));
    }
    report_missing(&missing.join(", "));
    None
}

/// Reports that the test cannot run without `requirement`.
///
/// # Panics
/// If `TIDEGATE_E2E_REQUIRE` is set.
pub(crate) fn report_missing(requirement: &str) {
    assert!(std::env::var_os("TIDEGATE_E2E_REQUIRE").is_none(), "the test needs {requirement}");
    report_skipped(&format!("needs {requirement}"));
}

/// Reports that the test omits some or all of its checks. `.ci/run` shows the line in its summary.
/// Use [`report_missing`] for anything that CI can provide.
pub(crate) fn report_skipped(reason: &str) {
    let name = thread::current().name().unwrap_or("test").to_owned();
    // Bypass the test runner's output capture, so that a skipped test does not look like a pass.
    let _ = writeln!(io::stdout(), "SKIPPED {name}: {reason}");
}

/// Prints a measurement, bypassing the test runner's output capture.
pub(crate) fn report(line: &str) {
    let _ = writeln!(io::stdout(), "    {line}");
}

/// Calls `poll` every 10 ms until it returns a value. Also returns the time taken.
///
/// # Panics
/// After `timeout`, with `description` in the message.
#[track_caller]
pub(crate) fn wait_until<T>(
    description: &str,
    timeout: Duration,
    poll: impl FnMut() -> Option<T>,
) -> (T, Duration) {
    wait_until_with_message(timeout, poll, || description.to_owned())
}

/// Like [`wait_until`], but calls `message` on timeout to build the panic message.
#[track_caller]
pub(crate) fn wait_until_with_message<T>(
    timeout: Duration,
    poll: impl FnMut() -> Option<T>,
    message: impl FnOnce() -> String,
) -> (T, Duration) {
    let start = Instant::now();
    let Some(value) = poll_for(timeout, poll) else {
        panic!("not within {timeout:?}: {}", message());
    };
    (value, start.elapsed())
}

/// Adds a pause after each unsuccessful call of `poll`. A tight loop around an expensive poll, such
/// as one that starts a process, would starve the other tests of CPU.
pub(crate) fn paced<T>(mut poll: impl FnMut() -> Option<T>) -> impl FnMut() -> Option<T> {
    move || {
        poll().or_else(|| {
            thread::sleep(Duration::from_millis(40));
            None
        })
    }
}

/// Runs a tool to completion.
///
/// # Panics
/// If the tool cannot start, fails or exceeds `timeout`. The message includes its output.
#[track_caller]
pub(crate) fn run(command: &mut Command, timeout: Duration) -> String {
    let command_line = format!("{command:?}");
    let output = try_run(command, timeout)
        .unwrap_or_else(|| panic!("not within {timeout:?}: {command_line}"));
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{command_line}: {}\n{stdout}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    stdout
}

/// Runs a tool to completion. Returns `None` if it cannot start or is killed after `timeout`.
pub(crate) fn try_run(command: &mut Command, timeout: Duration) -> Option<Output> {
    try_run_with_stdin(command, Stdio::null(), timeout)
}

/// Like `try_run`, with the given standard input.
pub(crate) fn try_run_with_stdin(
    command: &mut Command,
    stdin: Stdio,
    timeout: Duration,
) -> Option<Output> {
    let mut child =
        command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().ok()?;
    let pid = child.id();
    let (cancel_tx, cancel_rx) = std::sync::mpsc::channel::<()>();
    // Kills the child at the deadline, unless `cancel_tx` is dropped first.
    let watchdog = thread::spawn(move || {
        let timed_out =
            cancel_rx.recv_timeout(timeout) == Err(std::sync::mpsc::RecvTimeoutError::Timeout);
        if timed_out {
            signal(pid, libc::SIGKILL);
        }
        timed_out
    });
    let stderr = child.stderr.take();
    let stderr_reader = thread::spawn(move || {
        let mut text = Vec::new();
        stderr.map(|mut pipe| io::Read::read_to_end(&mut pipe, &mut text));
        text
    });
    let mut stdout = Vec::new();
    if let Some(mut pipe) = child.stdout.take() {
        let _ = io::Read::read_to_end(&mut pipe, &mut stdout);
    }
    // Reap the child only after the watchdog has exited, so that it cannot kill a reused PID.
    let stderr = stderr_reader.join().unwrap_or_default();
    drop(cancel_tx);
    let timed_out = watchdog.join().unwrap_or(true);
    let status = child.wait().ok()?;
    (!timed_out).then_some(Output { status, stdout, stderr })
}

/// The total CPU time of all threads of a process.
pub(crate) fn cpu_time(pid: u32) -> Duration {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both calls write only to local variables that outlive them.
    let succeeded = unsafe {
        libc::clock_getcpuclockid(pid as libc::pid_t, &mut clock) == 0
            && libc::clock_gettime(clock, &mut time) == 0
    };
    assert!(succeeded, "process {pid} is gone");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Sends a signal. It is not an error if the process has already exited.
pub(crate) fn signal(pid: u32, signal: i32) {
    // SAFETY: kill takes no pointers. An exited process only causes an error, which is ignored.
    unsafe { libc::kill(pid as libc::pid_t, signal) };
}
