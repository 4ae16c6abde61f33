//! Ends a hook that would otherwise keep running after the node's process has exited.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tidegate_base::common::time;

/// `read` returns when the node's end of the pipe closes. `$0` is the deadline in Unix seconds, and
/// `sleep` fails immediately if it has passed. Without `date`, an error ends only the subshell.
const SCRIPT: &str = "read line; (sleep $(($0 - $(date +%s)))); kill -KILL 0";

/// A process that kills a hook's process group if the node exits before it has dropped the guard.
/// `PR_SET_PDEATHSIG` would require a `fork` of the node, and would miss the hook's children.
#[derive(Debug)]
pub struct CrashGuard(Child);

impl CrashGuard {
    /// Guards `hook`, which leads its process group. Without the node, the hook may still run until
    /// `timeout` from now. Returns `None` on a host without a shell.
    pub fn spawn(hook: &Child, timeout: Duration) -> Option<Self> {
        let deadline =
            if timeout.is_zero() { 0 } else { time::unix_ms() / 1000 + timeout.as_secs() };
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SCRIPT, &deadline.to_string()]).env_clear();
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.process_group(hook.id().cast_signed()).spawn().map(CrashGuard).ok()
    }
}

impl Drop for CrashGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn orphaned_hook_runs_until_its_timeout() {
        for (seconds, timeout, is_killed) in
            [("100", 0, true), ("100", 2, true), ("0.2", 100, false)]
        {
            let mut hook = Command::new("sleep").arg(seconds).process_group(0).spawn().unwrap();
            let mut guard = CrashGuard::spawn(&hook, Duration::from_secs(timeout)).unwrap();
            drop(guard.0.stdin.take());
            assert_eq!(hook.wait().unwrap().signal() == Some(libc::SIGKILL), is_killed);
            // SAFETY: the call has no memory effects, and the unreaped guard keeps the group's ID in use.
            unsafe { libc::killpg(hook.id().cast_signed(), libc::SIGKILL) };
        }
    }

    #[test]
    fn script_kills_its_group_on_a_host_that_has_only_a_shell() {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT, "0"]).env("PATH", "/nonexistent").process_group(0);
        let status = shell.stdin(Stdio::null()).stderr(Stdio::null()).status().unwrap();
        assert_eq!(status.signal(), Some(libc::SIGKILL));
    }
}
