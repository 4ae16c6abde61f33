//! Detects supervisors that would stop or restart the node when its original process exits.
//!
//! A wrapper, such as an entry point script, exits together with its child. The check therefore follows
//! the node's ancestors until it finds one that keeps running. If it reaches the main process of a
//! container or a supervisor first, the upgrade is rejected. Inside a container, every program counts
//! as a wrapper unless there is evidence to the contrary, because a wrong rejection costs less than an
//! outage.

use std::{env, iter};

use super::process_tree::{Details, Process};

/// Minimal init programs, which end their container when their first child exits.
const CONTAINER_INITS: [&str; 5] = ["tini", "tini-static", "docker-init", "dumb-init", "catatonit"];
/// The parents of a container's main process if the container shares the host's PID namespace.
const CONTAINER_RUNTIMES: [&str; 2] = ["containerd-shim", "conmon"];
/// Supervisors that follow only the process that they started.
const PID_SUPERVISORS: [&str; 3] = ["runsv", "s6-supervise", "supervisord"];
/// Init systems, which keep running whichever of their children exits.
const INIT_SYSTEMS: [&str; 6] =
    ["systemd", "init", "openrc-init", "s6-svscan", "runsvdir", "pause"];
/// Programs that run one command and exit with it.
const WRAPPERS: [&str; 6] = ["su", "sudo", "runuser", "timeout", "time", "flock"];
const SHELLS: [&str; 7] = ["sh", "ash", "dash", "bash", "ksh", "mksh", "zsh"];
/// With the value `1`, the operator asserts that no supervisor depends on the original process.
const ALLOW_VARIABLE: &str = "TIDEGATE_ALLOW_UPGRADE";
/// Bounds the walks through a process list that changed while it was read.
const MAX_DEPTH: usize = 64;

/// The facts that identify a supervisor.
struct Environment<'a> {
    /// The ID of this process in its own namespace.
    pid: u32,
    current: Process,
    processes: &'a [Process],
    details: &'a dyn Fn(&Process) -> Details,
    /// The process that systemd started (`SYSTEMD_EXEC_PID`), unless the unit has `Type=notify`.
    systemd_pid: Option<u32>,
    /// See [`ALLOW_VARIABLE`].
    is_allowed: bool,
}

/// Checks that the node keeps running after this process has exited.
pub(crate) fn check_environment() -> Result<(), String> {
    let systemd_pid = env::var("SYSTEMD_EXEC_PID").ok().and_then(|pid| pid.parse().ok());
    // With a notification socket, systemd can be told about the new main process.
    let can_notify = env::var_os("NOTIFY_SOCKET").is_some();
    let environment = Environment {
        pid: std::process::id(),
        current: Process::current().unwrap_or_default(),
        processes: &Process::all(),
        details: &Process::details,
        systemd_pid: if can_notify { None } else { systemd_pid },
        is_allowed: env::var_os(ALLOW_VARIABLE).is_some_and(|value| value == "1"),
    };
    environment.check()
}

impl Environment<'_> {
    /// Walks up the node's ancestors for as long as each would exit together with its child. Fails
    /// if that chain reaches a supervisor or the main process of a container.
    fn check(&self) -> Result<(), String> {
        if self.pid == 1 {
            return Err(container_error("is PID 1"));
        }
        if self.is_allowed {
            return Ok(());
        }
        let is_in_container = self.is_in_container();
        let mut child = &self.current;
        for _ in 0..MAX_DEPTH {
            if self.systemd_pid == Some(child.pid) {
                return Err("systemd would stop the service when the old process exits; set \
                            `Type=notify` in the unit and restart the node once"
                    .to_owned());
            }
            // In a pod with a shared PID namespace, each container's main process has no parent.
            if child.parent == 0 && self.find(1).is_some_and(|init| init.name == "pause") {
                return Err(container_error("is the main process"));
            }
            let Some(parent) = self.find(child.parent) else { break };
            let (name, details) = (parent.name.as_str(), (self.details)(parent));
            if PID_SUPERVISORS.contains(&name) {
                return Err(format!(
                    "{name} would start a second node when the old process exits; restart the node \
                     instead"
                ));
            }
            if CONTAINER_RUNTIMES.contains(&name) {
                return Err(container_error("is the main process"));
            }
            if self.keeps_running(parent, child)
                || !is_in_container && !self.is_wrapper(parent, child)
            {
                break;
            }
            if details.is_container_init || CONTAINER_INITS.contains(&name) {
                let name = name.escape_debug();
                return Err(format!(
                    "this node runs under `{name}`, the main process of a container, which may stop \
                     when the old process exits; replace the containers one at a time instead, or \
                     start the node with {ALLOW_VARIABLE}=1 if nothing watches its process ID"
                ));
            }
            child = parent;
        }
        Ok(())
    }

    /// Whether the node descends from the main process of a container that has no init system.
    fn is_in_container(&self) -> bool {
        let ancestors = iter::successors(Some(&self.current), |child| self.find(child.parent));
        let is_root = |process: &Process| {
            let name = process.name.as_str();
            CONTAINER_RUNTIMES.contains(&name)
                || CONTAINER_INITS.contains(&name)
                || (self.details)(process).is_container_init
        };
        self.find(1).is_some_and(|init| init.name == "pause")
            || ancestors
                .take(MAX_DEPTH)
                .take_while(|process| !self.is_lasting(process))
                .any(is_root)
    }

    /// Whether there is evidence that `parent` keeps running after `child` has exited.
    fn keeps_running(&self, parent: &Process, child: &Process) -> bool {
        // A minimal init exits with its first child, so that child decides.
        if CONTAINER_INITS.contains(&parent.name.as_str()) {
            let main = self.children(parent).min_by_key(|process| (process.started, process.pid));
            return main.is_some_and(|main| self.is_lasting(main));
        }
        let later = || self.children(parent).filter(|other| other.is_newer_than(child));
        // A program that upgrades its own child expects the process to change.
        let is_requester = later().any(|other| self.requests_upgrade(other, MAX_DEPTH));
        if !self.is_shell(parent) {
            return self.is_lasting(parent) || is_requester;
        }
        let details = (self.details)(parent);
        let has_script =
            details.arguments.iter().skip(1).any(|argument| !argument.starts_with('-'));
        // An entry point script has to wait for something afterwards, which is usually the node.
        let is_entry_point = details.is_container_init
            || self
                .find(parent.parent)
                .is_some_and(|init| CONTAINER_INITS.contains(&init.name.as_str()));
        if !has_script && child.is_terminal_job_of(parent) {
            // An interactive shell returns to its prompt.
            return true;
        }
        if is_requester && !is_entry_point {
            return true;
        }
        // A background job either has its own group or ignores interrupts.
        let is_foreground = |command: &Process| {
            command.group == parent.group
                && (details.ignores_interrupts || !(self.details)(command).ignores_interrupts)
        };
        later().any(|command| is_foreground(command) && self.is_lasting(command))
    }

    /// Whether `parent` appears to wait for `child`.
    fn is_wrapper(&self, parent: &Process, child: &Process) -> bool {
        // A child that leads its own session may have been started with setsid(2) and be waited for.
        let is_adopted = child.session != parent.session && child.session != child.pid;
        let is_waiting = self.is_shell(parent)
            || (self.details)(parent).waits_for_child && self.children(parent).count() == 1;
        WRAPPERS.contains(&parent.name.as_str())
            || is_waiting && !is_adopted && !child.is_terminal_job_of(parent)
    }

    /// Whether `process` runs until it is stopped: an init system, or a command that keeps a
    /// container alive, such as `sleep infinity` or `tail -f`.
    fn is_lasting(&self, process: &Process) -> bool {
        let arguments = (self.details)(process).arguments;
        let has = |prefix: &str| arguments.iter().any(|argument| argument.starts_with(prefix));
        match process.name.as_str() {
            // A finite sleep in a script may be part of a loop that polls the node.
            "sleep" => has("inf") || process.pid == 1,
            "tail" => (has("-f") || has("-F")) && !has("--pid"),
            name => INIT_SYSTEMS.contains(&name) && !self.is_shell(process),
        }
    }

    fn is_shell(&self, process: &Process) -> bool {
        // The name of a script's process is that of the script. A login shell has the prefix `-`.
        let arguments = (self.details)(process).arguments;
        let program = arguments.first().and_then(|path| path.rsplit('/').next());
        SHELLS.contains(&program.unwrap_or(process.name.as_str()).trim_start_matches('-'))
    }

    /// Whether `process` is the client that requests this upgrade, or a wrapper around that client.
    fn requests_upgrade(&self, process: &Process, depth: usize) -> bool {
        let is_request = |text: &String| text == "upgrade" || text.contains("/api/v1/upgrade");
        (self.details)(process).arguments.iter().any(is_request)
            || depth > 0
                && (WRAPPERS.contains(&process.name.as_str()) || self.is_shell(process))
                && self.children(process).any(|child| self.requests_upgrade(child, depth - 1))
    }

    fn find(&self, pid: u32) -> Option<&Process> {
        self.processes.iter().find(|process| process.pid == pid)
    }

    fn children(&self, parent: &Process) -> impl Iterator<Item = &Process> {
        let pid = parent.pid;
        self.processes.iter().filter(move |process| process.parent == pid)
    }
}

fn container_error(role: &str) -> String {
    format!(
        "this node {role} of a container, which would stop when the old process exits; replace the \
         containers one at a time instead"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the process `node` in a container. `tree` lists each process as its parent's ID and its
    /// command, and IDs count from 1. The last word `&` marks a background job, `wait` a process in
    /// wait(2), and `job` a job of an interactive shell.
    fn check(tree: &str, systemd_pid: Option<u32>) -> Result<(), String> {
        let lines: Vec<Vec<&str>> =
            tree.split(", ").map(|line| line.split(' ').collect()).collect();
        let process = |(pid, words): (u32, &Vec<&str>)| Process {
            pid,
            parent: words[0].parse().unwrap(),
            name: words[1].to_owned(),
            group: words.contains(&"job").into(),
            has_terminal: words.contains(&"job"),
            ..Process::default()
        };
        let processes: Vec<_> = (1..).zip(&lines).map(process).collect();
        let details = |process: &Process| {
            let words = &lines[process.pid as usize - 1][1..];
            Details {
                arguments: words.iter().map(|word| (*word).to_owned()).collect(),
                is_container_init: process.pid == 1,
                waits_for_child: words.contains(&"wait"),
                ignores_interrupts: words.contains(&"&"),
            }
        };
        let current = processes.iter().find(|process| process.name == "node").unwrap().clone();
        let (pid, processes, details) = (current.pid, &processes[..], &details);
        Environment { pid, current, processes, details, systemd_pid, is_allowed: false }.check()
    }

    #[test]
    fn upgrade_is_rejected_if_the_container_would_stop() {
        for tree in [
            "0 node",
            "0 docker-init, 1 node",
            "0 sh, 1 node",
            "0 npm, 1 sh, 2 node",
            "0 tini, 1 bash, 2 su, 3 python wait, 4 node",
            "0 sh, 1 sleep infinity &, 1 node",
            "0 sh, 1 node &, 1 sleep infinity &",
            "0 sh, 1 node &, 1 sleep 1",
            "0 sh, 1 node &, 1 sleep 1h",
            "0 sh, 1 node &, 1 tail -n 1 log",
            "0 sh, 1 node &, 1 tidegate upgrade",
            "0 tail -f --pid=2, 1 node",
            "0 bash entrypoint.sh, 1 node job",
            "0 tini, 1 unknown, 2 node",
            "0 tini, 1 unknown, 1 node",
            "0 python, 1 node, 1 sshd, 3 tidegate upgrade",
            "0 bash, 1 node, 1 tail -f job",
            "0 python wait, 1 sleep 999, 1 node",
            "0 sh, 1 tidegate upgrade &, 1 node",
            "0 pause, 0 sh, 2 node",
            "0 systemd, 1 containerd-shim, 2 node",
        ] {
            assert!(check(tree, None).is_err_and(|error| error.contains("a container")), "{tree}");
        }
    }

    #[test]
    fn upgrade_is_allowed_if_an_ancestor_keeps_running() {
        for tree in [
            "0 systemd, 1 node",
            "0 bash, 1 node job",
            "0 sleep infinity, 1 node",
            "0 sh, 0 node",
            "0 tini, 1 sleep infinity, 1 node",
            "0 systemd, 1 python, 2 node",
            "0 sh, 1 node &, 1 tail -f /dev/null",
            "0 sh, 1 node &, 1 sleep infinity",
            "0 python, 1 node, 1 sudo, 3 tidegate upgrade",
        ] {
            assert_eq!(check(tree, None), Ok(()), "{tree}");
        }
    }

    #[test]
    fn supervisors_are_found_behind_wrappers() {
        let error = |tree, systemd_pid| check(tree, systemd_pid).unwrap_err();
        assert!(error("0 init, 1 runsv, 2 sh, 3 node", None).contains("runsv would start"));
        assert!(error("0 systemd, 1 node", Some(2)).contains("Type=notify"));
        assert!(error("0 systemd, 1 sh, 2 node", Some(2)).contains("Type=notify"));
        assert_eq!(check("0 systemd, 1 sshd, 2 bash, 3 node job", Some(2)), Ok(()));
    }
}
