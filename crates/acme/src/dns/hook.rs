//! Runs a DNS hook as `PROGRAM present|cleanup NAME VALUE`, without a shell.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{io, thread};

use rustix::process::{Pid, Signal, kill_process_group};
use tidegate_net::system::capabilities::drop_thread_capabilities;
use tidegate_net::system::crash_guard::CrashGuard;
use tidegate_net::system::hook::hook_command;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::record::TxtValue;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether `path` is a file with an execute permission.
pub fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Runs the program. A timeout, or dropping the future, kills it together with its children.
pub(super) async fn run(program: &Path, action: &str, txt: &TxtValue) -> Result<(), String> {
    let failed = |reason: String| format!("the DNS hook `{} {action}` {reason}", txt.provider);
    // The name may be the target of a CNAME record in a customer's zone.
    let is_plain =
        |text: &str| text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    if !is_plain(&txt.owner) || !is_plain(&txt.value) || txt.owner.starts_with('-') {
        return Err(failed(format!("was not run for the unusual name {:?}", txt.owner)));
    }
    let mut command = hook_command(program);
    command.args([action, &txt.owner, &txt.value]);
    let (sender, receiver) = oneshot::channel();
    let running = async {
        // The thread loses its capabilities, so it cannot come from a pool.
        thread::Builder::new().name("dns-hook".to_owned()).spawn(move || {
            let result = supervise(command, || sender.is_closed());
            let _ = sender.send(result);
        })?;
        receiver.await.map_err(io::Error::other)?
    };
    match timeout(TIMEOUT, running).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(failed(format!("failed with {status}; its output is in the log"))),
        Ok(Err(error)) => Err(failed(format!("cannot be run: {error}"))),
        Err(_) => Err(failed(format!("was killed after {}s", TIMEOUT.as_secs()))),
    }
}

/// Runs `command` without this thread's capabilities, and blocks until it exits. Kills its process
/// group as soon as `is_cancelled` returns true.
fn supervise(mut command: Command, is_cancelled: impl Fn() -> bool) -> io::Result<ExitStatus> {
    drop_thread_capabilities()?;
    let mut child = command.spawn()?;
    // After a crash, the hook must not publish a value that the restarted node has cleaned up.
    let _guard = CrashGuard::spawn(&child, Duration::ZERO);
    while child.try_wait()?.is_none() {
        if is_cancelled() {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    child.wait()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[tokio::test]
    async fn failures_are_explained_and_unusual_names_are_not_passed_on() {
        for (program, owner, expected) in [
            ("/bin/false", "a.test.", "`api present` failed with exit status: 1"),
            ("/nowhere", "a.test.", "cannot be run"),
            ("/bin/true", "a;b.test.", "was not run"),
            ("/bin/true", "-a.test.", "was not run"),
        ] {
            let txt = TxtValue { provider: "api".into(), owner: owner.into(), value: "-v".into() };
            let error = run(Path::new(program), "present", &txt).await.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn cancelled_hook_is_killed() {
        let mut command = hook_command(Path::new("sleep"));
        command.arg("100");
        let status = thread::spawn(|| supervise(command, || true)).join().unwrap().unwrap();
        assert_eq!(status.signal(), Some(libc::SIGKILL));
    }
}
