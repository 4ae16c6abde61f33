//! Starts the new process, with its end of the link as standard input.
//!
//! A launcher sits between the two processes: a second instance of the running binary, which waits
//! for the new process and passes on its exit status. After a successful upgrade the launcher is
//! killed, which makes the new process a child of the service manager. systemd would not notice the
//! exit of a main process whose parent is still draining.

use std::env;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tidegate_net::executed_path;
use tokio::io::AsyncReadExt as _;
use tokio::time::{sleep, timeout};

use super::link::{Link, Requests};

/// Set for the launcher, to the path of the new binary.
const LAUNCH_VARIABLE: &str = "TIDEGATE_UPGRADE_LAUNCH";
/// Set for the new process.
const SUCCESSOR_VARIABLE: &str = "TIDEGATE_UPGRADE_SUCCESSOR";
/// The launcher exits with this number plus the signal that killed the new process, as a shell does.
const SIGNAL_BASE: i32 = 128;
/// Maximum wait for a process that has been killed or has closed its link.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait for the launcher to start the new process.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why `tidegate run` was started.
pub(crate) enum Role {
    /// An operator or a service manager started a node.
    Node,
    /// A running node started this process to launch this binary.
    Launcher(PathBuf),
    /// This process is to take over from the node at the other end of this socket.
    Successor(OwnedFd),
}

impl Role {
    /// Determines the role. A successor's standard input is replaced with `/dev/null`.
    pub(crate) fn detect() -> io::Result<Role> {
        if let Some(binary) = env::var_os(LAUNCH_VARIABLE) {
            return Ok(Role::Launcher(binary.into()));
        }
        if env::var_os(SUCCESSOR_VARIABLE).is_none() {
            return Ok(Role::Node);
        }
        let stdin = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        // Any descendant of an upgraded node inherits the variable.
        if !stdin.metadata()?.file_type().is_socket() {
            return Ok(Role::Node);
        }
        rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
        Ok(Role::Successor(stdin.into()))
    }
}

/// Whether an upgrade has started this process or one of its ancestors.
pub fn is_started_by_upgrade() -> bool {
    env::var_os(LAUNCH_VARIABLE).is_some() || env::var_os(SUCCESSOR_VARIABLE).is_some()
}

/// The path through which this process was started. Symbolic links are not resolved, so that an
/// upgrade follows a link that has been changed.
pub(super) fn startup_path() -> io::Result<PathBuf> {
    let path = executed_path();
    // A program that was executed through a descriptor has no usable path.
    if path.as_os_str().is_empty() || path.starts_with("/dev/fd") || path.starts_with("/proc") {
        return env::current_exe();
    }
    std::path::absolute(path)
}

/// Runs as the launcher: starts `binary`, writes its process ID or the negated error number to the
/// link, and waits for it.
pub(crate) fn run_launcher(binary: &Path) -> ExitCode {
    let launch = || -> io::Result<i32> {
        let mut link = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let child =
            same_arguments(binary).env_remove(LAUNCH_VARIABLE).env(SUCCESSOR_VARIABLE, "1").spawn();
        let result = match &child {
            Ok(child) => i64::from(child.id()),
            Err(error) => -i64::from(error.raw_os_error().unwrap_or(libc::EINVAL)),
        };
        link.write_all(&result.to_be_bytes())?;
        // The link must close when the new process exits.
        drop(link);
        rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
        let status = child?.wait()?;
        Ok(status.code().unwrap_or(SIGNAL_BASE + status.signal().unwrap_or(0)))
    };
    launch().map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8))
}

/// A command that runs `program` with the arguments of this process.
fn same_arguments(program: &Path) -> Command {
    let (mut command, mut arguments) = (Command::new(program), env::args_os());
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    command
}

/// The new process, until the upgrade has succeeded or failed.
pub(super) struct NewProcess {
    launcher: Child,
    pub(super) pid: u32,
}

impl NewProcess {
    /// Starts `binary`, and returns the process with the link to it.
    pub(super) async fn start(
        binary: &Path,
    ) -> io::Result<(NewProcess, std::sync::Arc<Link>, Requests)> {
        let (local, remote) = UnixStream::pair()?;
        local.set_nonblocking(true)?;
        let mut local = tokio::net::UnixStream::from_std(local)?;
        let launcher = same_arguments(Path::new("/proc/self/exe"))
            .env(LAUNCH_VARIABLE, binary)
            // With the old process's ID in this variable, the new one would send no watchdog keep-alives.
            .env_remove("WATCHDOG_PID")
            .stdin(OwnedFd::from(remote))
            .spawn()?;
        let mut process = NewProcess { launcher, pid: 0 };
        let connect = async {
            // The launcher writes the process ID, or the negated error number if it cannot start
            // the binary.
            let result = timeout(LAUNCH_TIMEOUT, local.read_i64()).await??;
            process.pid =
                u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result as i32))?;
            Link::open(local.into_std()?.into())
        };
        match connect.await {
            Ok((link, requests)) => Ok((process, link, requests)),
            Err(error) => {
                process.kill().await;
                Err(error)
            }
        }
    }

    /// Describes how the process ended, after it has closed the link.
    pub(super) async fn exit_description(&mut self) -> String {
        match self.exit_code().await {
            Some(code) if code > SIGNAL_BASE => {
                format!("was killed by signal {}", code - SIGNAL_BASE)
            }
            Some(code) => format!("exited with status {code}"),
            None => "closed its connection".to_owned(),
        }
    }

    /// Kills the process, and waits until it no longer uses the node's sockets.
    pub(super) async fn kill(mut self) {
        // The launcher exits normally only after it has reaped the process, whose ID is then invalid.
        let is_reaped =
            matches!(self.launcher.try_wait(), Ok(Some(status)) if status.code().is_some());
        if self.pid != 0 && !is_reaped {
            send_signal(self.pid, Signal::KILL);
            self.exit_code().await;
        }
        self.detach().await;
    }

    /// Ends the launcher, and leaves the process running.
    pub(super) async fn detach(mut self) {
        let _ = self.launcher.kill();
        self.exit_code().await;
    }

    /// Returns the launcher's exit code, unless it was killed or is still running after a timeout.
    async fn exit_code(&mut self) -> Option<i32> {
        let exited = async {
            loop {
                match self.launcher.try_wait() {
                    Ok(None) => sleep(Duration::from_millis(1)).await,
                    result => return result.ok()??.code(),
                }
            }
        };
        timeout(EXIT_TIMEOUT, exited).await.ok()?
    }
}

/// Sends `signal` to another process of this node. A process that has exited needs none.
pub(super) fn send_signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}
