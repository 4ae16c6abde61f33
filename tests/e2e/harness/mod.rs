//! Shared by all end-to-end tests: requirements, scheduling, polling for a state, and running tools
//! with a deadline.

pub(crate) mod backend;
pub(crate) mod certs;
pub(crate) mod host;
pub(crate) mod line;
pub(crate) mod load;
pub(crate) mod node;
pub(crate) mod openssl;
mod schedule;
pub(crate) mod server;
pub(crate) mod terminal;
pub(crate) mod tls_client;
pub(crate) mod trio;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use schedule::{Lane, Turn};

pub(crate) use crate::ports::free_port;

/// The path of the binary under test, independent of the working directory.
pub(crate) fn binary() -> PathBuf {
    let named = std::env::var_os("TIDEGATE_BIN").map(PathBuf::from);
    let path = named.unwrap_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_tidegate")));
    std::path::absolute(&path).unwrap_or(path)
}

/// The binary for containers and packages: `TIDEGATE_STATIC_BIN`, or else [`binary`].
pub(crate) fn static_binary() -> PathBuf {
    let Some(path) = std::env::var_os("TIDEGATE_STATIC_BIN") else { return binary() };
    std::path::absolute(&path).unwrap_or_else(|_| path.into())
}

/// The repository.
pub(crate) fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The pages of docs/.
pub(crate) fn manual() -> Vec<PathBuf> {
    let files = std::fs::read_dir(repository().join("docs")).unwrap();
    let mut pages: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    pages.retain(|page| page.extension().is_some_and(|ending| ending == "md"));
    pages.sort();
    pages
}

/// A requirement of a test, in addition to the binary.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Need {
    /// Root privileges, to create and enter namespaces.
    Root,
    /// A program on the path, with the Debian package that has it.
    Tool(&'static str, &'static str),
    /// A reachable Docker daemon.
    Docker,
    /// A [`static_binary`] that runs in an image without a loader.
    StaticBinary,
    /// Exclusive use of a named resource, such as a fixed namespace name. A test names at most one.
    Exclusive(&'static str),
    /// No other test running, because this one measures rates or CPU time.
    IdleHost,
}

impl Need {
    fn lane(self) -> Lane {
        match self {
            Need::Exclusive(resource) => Lane::Serial(resource),
            // Images and containers have fixed names.
            Need::Docker => Lane::Serial("docker"),
            // Several browsers would starve the other tests of CPU.
            Need::Tool(browser @ "chromium", _) => Lane::Serial(browser),
            Need::IdleHost => Lane::Alone,
            _ => Lane::Shared,
        }
    }

    /// Returns a message if the requirement is not met.
    fn lacking(self) -> Option<String> {
        match self {
            Need::Root => {
                // SAFETY: geteuid has no preconditions and cannot fail.
                let root = unsafe { libc::geteuid() } == 0;
                (!root).then(|| "root".into())
            }
            Need::Tool(tool, package) => {
                (!is_installed(tool)).then(|| format!("{tool} (apt install {package})"))
            }
            Need::Docker => {
                let answers = try_run(Command::new("docker").arg("info"), Duration::from_secs(60))
                    .is_some_and(|output| output.status.success());
                (!answers).then(|| "a docker daemon that answers `docker info`".into())
            }
            Need::StaticBinary => (!is_static(&static_binary())).then(|| {
                "a static binary in TIDEGATE_STATIC_BIN (`BUILD_PROFILE=ci deploy/build-static` builds one)"
                    .into()
            }),
            Need::Exclusive(_) | Need::IdleHost => None,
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
    let number = |at: usize, bytes: usize| -> Option<usize> {
        let part = elf.get(at..at.checked_add(bytes)?)?;
        Some(part.iter().rev().fold(0, |value, byte| value << 8 | usize::from(*byte)))
    };
    let headers = || {
        let (first, size, count) = (number(32, 8)?, number(54, 2)?, number(56, 2)?);
        (0..count).map(|index| number(first + index * size, 4)).collect::<Option<Vec<_>>>()
    };
    elf.starts_with(b"\x7fELF\x02\x01") && headers().is_some_and(|kinds| !kinds.contains(&3))
}

/// Blocks until the test may run. Returns `None` and reports the test as skipped if a requirement is
/// missing; with `TIDEGATE_E2E_REQUIRE=1`, the test fails instead.
pub(crate) fn turn(needs: &[Need]) -> Option<Turn> {
    let lacking: Vec<String> = needs.iter().filter_map(|need| need.lacking()).collect();
    if lacking.is_empty() {
        let lane = needs.iter().map(|need| need.lane()).max();
        return Some(Turn::wait(lane.unwrap_or(Lane::Shared)));
    }
    let name = thread::current().name().unwrap_or("test").to_owned();
    let what = format!("{name}: needs {}", lacking.join(", "));
    assert!(std::env::var_os("TIDEGATE_E2E_REQUIRE").is_none(), "{what}");
    // Written past the capture of the test runner: a skipped test must not look like a passed one.
    let _ = writeln!(io::stdout(), "SKIPPED {what}");
    None
}

/// Prints a measurement, bypassing the test runner's output capture.
pub(crate) fn report(line: &str) {
    let _ = writeln!(io::stdout(), "    {line}");
}

/// Polls `state` every few milliseconds until it yields a value. Also returns the time taken.
///
/// # Panics
/// After `limit`, with `what` in the message.
#[track_caller]
pub(crate) fn until<T>(
    what: &str,
    limit: Duration,
    state: impl FnMut() -> Option<T>,
) -> (T, Duration) {
    until_or(limit, state, || what.to_owned())
}

/// Like [`until`], but calls `told` on timeout to build the message.
#[track_caller]
pub(crate) fn until_or<T>(
    limit: Duration,
    mut state: impl FnMut() -> Option<T>,
    told: impl FnOnce() -> String,
) -> (T, Duration) {
    let start = Instant::now();
    loop {
        if let Some(reached) = state() {
            return (reached, start.elapsed());
        }
        assert!(start.elapsed() < limit, "not within {limit:?}: {}", told());
        thread::sleep(Duration::from_millis(10));
    }
}

/// Runs a tool to completion.
///
/// # Panics
/// If the tool cannot start, fails or exceeds `limit`. The message includes its output.
#[track_caller]
pub(crate) fn run(command: &mut Command, limit: Duration) -> String {
    let shown = format!("{command:?}");
    let output = try_run(command, limit).unwrap_or_else(|| panic!("not within {limit:?}: {shown}"));
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{shown}: {}\n{said}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    said
}

/// Runs a tool to completion. Returns `None` if it cannot start or is killed after `limit`.
pub(crate) fn try_run(command: &mut Command, limit: Duration) -> Option<Output> {
    try_run_on(command, Stdio::null(), limit)
}

/// Like `try_run`, with the given standard input.
pub(crate) fn try_run_on(command: &mut Command, stdin: Stdio, limit: Duration) -> Option<Output> {
    let mut child =
        command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().ok()?;
    let pid = child.id();
    let (done, ended) = std::sync::mpsc::channel::<()>();
    // Kills it at the deadline, unless `done` is dropped first.
    let guard = thread::spawn(move || {
        let late = ended.recv_timeout(limit) == Err(std::sync::mpsc::RecvTimeoutError::Timeout);
        if late {
            signal(pid, libc::SIGKILL);
        }
        late
    });
    let stderr = child.stderr.take();
    let errors = thread::spawn(move || {
        let mut text = Vec::new();
        stderr.map(|mut pipe| io::Read::read_to_end(&mut pipe, &mut text));
        text
    });
    let mut stdout = Vec::new();
    if let Some(mut pipe) = child.stdout.take() {
        let _ = io::Read::read_to_end(&mut pipe, &mut stdout);
    }
    // Reap the child only after the guard has exited, so that the guard cannot kill a reused PID.
    let stderr = errors.join().unwrap_or_default();
    drop(done);
    let late = guard.join().unwrap_or(true);
    let status = child.wait().ok()?;
    (!late).then_some(Output { status, stdout, stderr })
}

/// The total CPU time of all threads of a process.
pub(crate) fn cpu_time(pid: u32) -> Duration {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both calls fill in what outlives them.
    let read = unsafe {
        libc::clock_getcpuclockid(pid as libc::pid_t, &mut clock) == 0
            && libc::clock_gettime(clock, &mut time) == 0
    };
    assert!(read, "process {pid} is gone");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Sends a signal. It is not an error if the process has already exited.
pub(crate) fn signal(pid: u32, signal: i32) {
    // SAFETY: kill takes plain numbers; a pid that is gone gives an error, which is fine here.
    unsafe { libc::kill(pid as libc::pid_t, signal) };
}
