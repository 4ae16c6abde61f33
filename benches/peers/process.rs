//! Child processes: CPU pinning, user switching, statistics from `/proc`, and cleanup.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::BoxError;

/// The CPUs that a process may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CpuSet {
    /// CPU 0: the proxy alone.
    Proxy,
    /// CPU 1: client, server and harness.
    Others,
    /// CPUs 0 and 1.
    Both,
}

impl CpuSet {
    fn taskset_list(self) -> &'static str {
        match self {
            CpuSet::Proxy => "0",
            CpuSet::Others => "1",
            CpuSet::Both => "0,1",
        }
    }
}

/// Whether this process is root.
pub(crate) fn is_root() -> bool {
    fs::read_to_string("/proc/self/status")
        .is_ok_and(|status| status.lines().any(|line| line.starts_with("Uid:\t0\t")))
}

/// The resident set size of a process, in bytes.
pub(crate) struct ResidentMemory {
    /// The current size.
    pub current: u64,
    /// The largest size since the process started.
    pub peak: u64,
}

/// A running server or proxy; killed with all its children on drop.
pub(crate) struct ChildProcess {
    child: Child,
}

impl ChildProcess {
    /// Starts `program` on `cpus`; its output goes to `log`. With `unprivileged`, a root harness
    /// starts it as `nobody`.
    pub(crate) fn start(
        program: &Path,
        args: &[&str],
        cpus: CpuSet,
        unprivileged: bool,
        log: &Path,
    ) -> Result<ChildProcess, BoxError> {
        let log_file = fs::File::create(log)?;
        let mut command = pinned_command(cpus);
        if unprivileged && is_root() {
            command.args([
                "setpriv",
                "--reuid=65534",
                "--regid=65534",
                "--clear-groups",
                "--inh-caps=-all",
                "--",
            ]);
        }
        command
            .arg(program)
            .args(args)
            .stdin(Stdio::null())
            .stdout(log_file.try_clone()?)
            .stderr(log_file);
        let child = command
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", program.display()))?;
        Ok(ChildProcess { child })
    }

    /// The process and all its descendants.
    pub(crate) fn pids(&self) -> Vec<u32> {
        let parents: Vec<(u32, u32)> = fs::read_dir("/proc")
            .into_iter()
            .flatten()
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok())
            .filter_map(|pid| Some((pid, parent_pid(pid)?)))
            .collect();
        let mut tree = vec![self.child.id()];
        let mut next = 0;
        while let Some(&parent) = tree.get(next) {
            tree.extend(parents.iter().filter(|(_, ppid)| *ppid == parent).map(|(pid, _)| *pid));
            next += 1;
        }
        tree
    }

    /// CPU time used so far by the process and its descendants, all threads, user and system.
    pub(crate) fn cpu_time(&self) -> Duration {
        self.pids().into_iter().filter_map(cpu_time).sum()
    }

    /// The private memory of these processes, in bytes. Clean pages are excluded, because the kernel
    /// maps and evicts program code during a measurement.
    pub(crate) fn private_memory(&self) -> u64 {
        self.pids().into_iter().map(private_memory).sum()
    }

    /// The resident memory of the process, without its descendants.
    pub(crate) fn resident_memory(&self) -> Result<ResidentMemory, BoxError> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let bytes = |name: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(name));
            let kib = value.and_then(|value| value.split_whitespace().next()?.parse::<u64>().ok());
            kib.map(|kib| kib * 1024).ok_or_else(|| format!("the process status has no {name}"))
        };
        Ok(ResidentMemory { current: bytes("VmRSS:")?, peak: bytes("VmHWM:")? })
    }

    /// The number of open file descriptors of these processes.
    pub(crate) fn descriptors(&self) -> usize {
        self.pids()
            .into_iter()
            .filter_map(|pid| Some(fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count()))
            .sum()
    }

    /// The exit status, if the process has exited.
    pub(crate) fn exit_status(&mut self) -> Option<String> {
        self.child.try_wait().ok().flatten().map(|status| status.to_string())
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        let pids: Vec<String> = self.pids().iter().map(u32::to_string).collect();
        let _ = Command::new("kill").arg("-KILL").args(&pids).stderr(Stdio::null()).status();
        let _ = self.child.wait();
    }
}

/// A command that runs its arguments on `cpus`. It ignores the host's OpenSSL configuration, which
/// can select a more expensive key exchange.
fn pinned_command(cpus: CpuSet) -> Command {
    let mut command = Command::new("taskset");
    command.args(["-c", cpus.taskset_list()]).env("OPENSSL_CONF", "/dev/null");
    command
}

/// The CPU time of all threads of `pid`, from `schedstat`. It equals `utime + stime` in
/// `/proc/PID/stat`, but in nanoseconds instead of 10 ms ticks. Falls back to ticks on a kernel
/// without `schedstat`.
fn cpu_time(pid: u32) -> Option<Duration> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let exact: Option<u64> = threads
        .map(|thread| {
            let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            text.split_whitespace().next()?.parse::<u64>().ok()
        })
        .sum();
    exact.map(Duration::from_nanos).filter(|time| !time.is_zero()).or_else(|| {
        let fields = read_stat(pid)?;
        Some(Duration::from_millis(10 * (fields.get(11)? + fields.get(12)?)))
    })
}

/// The fields after the name in `/proc/PID/stat`, starting with the state (a letter, parsed as 0)
/// and the parent. User and system time are at indexes 11 and 12.
fn read_stat(pid: u32) -> Option<Vec<u64>> {
    let line = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name is in parentheses and may itself contain spaces and parentheses.
    let fields = line.rsplit_once(')')?.1.split_whitespace();
    Some(fields.map(|field| field.parse().unwrap_or(0)).collect())
}

fn parent_pid(pid: u32) -> Option<u32> {
    u32::try_from(*read_stat(pid)?.get(1)?).ok()
}

fn private_memory(pid: u32) -> u64 {
    let Ok(text) = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")) else { return 0 };
    let kib: u64 = text
        .lines()
        .filter(|line| line.starts_with("Private_Dirty:"))
        .filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok())
        .sum();
    kib * 1024
}

/// Runs a client to completion on `cpus`, and returns its standard output.
pub(crate) fn run_client(program: &str, args: &[&str], cpus: CpuSet) -> Result<String, BoxError> {
    let mut child = pinned_command(cpus)
        .arg(program)
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut output = String::new();
    if let Some(mut stdout) = child.stdout.take() {
        stdout.read_to_string(&mut output)?;
    }
    let status = child.wait()?;
    if status.success() {
        Ok(output)
    } else {
        Err(format!("{program} {} ended with {status}: {output}", args.join(" ")).into())
    }
}
