//! Detects supervisors that would stop or restart the node when its original process exits.

use std::env;
use std::fs;
use std::os::unix::process::parent_id;

/// Minimal init programs, which end their container when their child exits.
const CONTAINER_INITS: [&str; 5] = ["tini", "tini-static", "docker-init", "dumb-init", "catatonit"];
/// Supervisors that follow only the process that they started.
const PID_SUPERVISORS: [&str; 3] = ["runsv", "s6-supervise", "supervisord"];

/// The facts that identify a supervisor.
#[derive(Clone, Copy, Default)]
struct Environment<'a> {
    pid: u32,
    parent_name: &'a str,
    /// The process that systemd started (`SYSTEMD_EXEC_PID`).
    systemd_pid: Option<u32>,
    has_notify_socket: bool,
}

/// Checks that the node keeps running after this process has exited.
pub(super) fn check_environment() -> Result<(), String> {
    let parent_name = fs::read_to_string(format!("/proc/{}/comm", parent_id())).unwrap_or_default();
    check(Environment {
        pid: std::process::id(),
        parent_name: parent_name.trim_end(),
        systemd_pid: env::var("SYSTEMD_EXEC_PID").ok().and_then(|pid| pid.parse().ok()),
        has_notify_socket: env::var_os("NOTIFY_SOCKET").is_some(),
    })
}

fn check(
    Environment { pid, parent_name, systemd_pid, has_notify_socket }: Environment,
) -> Result<(), String> {
    if pid == 1 || CONTAINER_INITS.contains(&parent_name) {
        let role = if pid == 1 { "PID 1" } else { "the main process" };
        return Err(format!(
            "this node is {role} of a container, which would stop when the old process exits; \
             replace the containers one at a time instead"
        ));
    }
    if systemd_pid == Some(pid) && !has_notify_socket {
        return Err(
            "systemd would stop the service when the old process exits; set `Type=notify` in \
                    the unit and restart the node once"
                .to_owned(),
        );
    }
    if PID_SUPERVISORS.contains(&parent_name) {
        return Err(format!(
            "{parent_name} would start a second node when the old process exits; restart the node \
             instead"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_supervisors_that_follow_the_main_process_allow_an_upgrade() {
        let shell = Environment { pid: 40, parent_name: "bash", ..Environment::default() };
        let service = Environment { parent_name: "systemd", systemd_pid: Some(40), ..shell };
        for (environment, expected) in [
            (shell, None),
            (Environment { systemd_pid: Some(12), ..shell }, None),
            (Environment { has_notify_socket: true, ..service }, None),
            (service, Some("Type=notify")),
            (Environment { pid: 1, ..shell }, Some("PID 1 of a container")),
            (
                Environment { parent_name: "docker-init", ..shell },
                Some("main process of a container"),
            ),
            (Environment { parent_name: "runsv", ..shell }, Some("runsv would start")),
        ] {
            match (check(environment), expected) {
                (Ok(()), None) => {}
                (Err(reason), Some(expected)) => assert!(reason.contains(expected), "{reason}"),
                (result, expected) => panic!("{result:?} instead of {expected:?}"),
            }
        }
    }
}
