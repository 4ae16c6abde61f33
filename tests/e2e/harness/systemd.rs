//! Debian containers with a real systemd and no network, and the packages to install in them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{repo_root, run, static_binary, try_run, wait_until};

pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
const IMAGE: &str = "tidegate-e2e:systemd";

/// A minimal Debian image, removed on drop.
pub(crate) struct SystemdImage;

/// A booted container, removed on drop.
pub(crate) struct SystemdContainer {
    name: String,
}

impl SystemdImage {
    pub(crate) fn build() -> SystemdImage {
        let tree = tempfile::tempdir().unwrap();
        let script = "debootstrap --variant=minbase --include=systemd,systemd-sysv,logrotate,curl,ca-certificates bookworm \"$1/root\" >&2
            tar -C \"$1/root\" -c . | docker import --change 'CMD [\"/sbin/init\"]' - \"$2\"";
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", script, "make"]).arg(tree.path()).arg(IMAGE);
        run(&mut command, Duration::from_secs(900));
        SystemdImage
    }

    /// Starts a container, and waits until systemd is up.
    pub(crate) fn boot(&self, hostname: &str) -> SystemdContainer {
        let container = SystemdContainer { name: format!("tidegate-e2e-systemd-{hostname}") };
        container.remove();
        let options = "run --detach --network none --stop-signal SIGRTMIN+3 --cap-add SYS_ADMIN --cap-add NET_ADMIN \
             --security-opt seccomp=unconfined --cgroupns private --tmpfs /run --tmpfs /tmp --tmpfs /run/lock";
        let mut docker = Command::new("docker");
        docker.args(options.split_whitespace());
        run(
            docker.args(["--name", &container.name, "--hostname", hostname, IMAGE]),
            COMMAND_TIMEOUT,
        );
        container.wait_until("systemd is up", "systemctl is-active basic.target");
        container
    }
}

impl Drop for SystemdImage {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["rmi", "--force", IMAGE]).output();
    }
}

impl SystemdContainer {
    /// The path of the container's network namespace.
    pub(crate) fn network_namespace(&self) -> String {
        let inspect = ["inspect", "--format", "/proc/{{.State.Pid}}/ns/net", &self.name];
        run(Command::new("docker").args(inspect), COMMAND_TIMEOUT).trim().to_owned()
    }

    pub(crate) fn copy(&self, from: &Path, to: &str) {
        run(
            Command::new("docker").arg("cp").arg(from).arg(format!("{}:{to}", self.name)),
            COMMAND_TIMEOUT,
        );
    }

    /// Runs shell commands. Returns whether they succeeded, and their output.
    pub(crate) fn try_exec(&self, commands: &str) -> (bool, String) {
        let mut shell = Command::new("docker");
        shell.args(["exec", &self.name, "bash", "-c", &format!("exec 2>&1; {commands}")]);
        let output =
            try_run(&mut shell, COMMAND_TIMEOUT).unwrap_or_else(|| panic!("timed out: {commands}"));
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    #[track_caller]
    pub(crate) fn exec(&self, commands: &str) -> String {
        let (succeeded, output) = self.try_exec(&format!("set -e; {commands}"));
        assert!(succeeded, "{commands}\n{output}");
        output
    }

    /// A property of the service.
    pub(crate) fn property(&self, name: &str) -> String {
        self.exec(&format!("systemctl show -P {name} tidegate")).trim().to_owned()
    }

    /// Repeats the shell `commands` in the container until they succeed.
    #[track_caller]
    pub(crate) fn wait_until(&self, description: &str, commands: &str) {
        wait_until(description, COMMAND_TIMEOUT, || self.try_exec(commands).0.then_some(()));
    }

    /// Waits until a process other than `previous_pid` is serving.
    #[track_caller]
    pub(crate) fn wait_for_restart(&self, previous_pid: &str) {
        let restarted = || ![previous_pid, "0"].contains(&&*self.property("MainPID"));
        wait_until("another process runs", COMMAND_TIMEOUT, || restarted().then_some(()));
        self.wait_until("the node is ready", "tidegate health");
    }

    fn remove(&self) {
        let _ = Command::new("docker").args(["rm", "--force", &self.name]).output();
    }
}

impl Drop for SystemdContainer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.try_exec("journalctl --no-pager -u tidegate | tail -40").1);
        }
        self.remove();
    }
}

/// Packages the binary under test and returns the package's path.
pub(crate) fn build_package(kind: &str) -> PathBuf {
    let mut command = Command::new(repo_root().join("deploy/package"));
    let output = run(command.arg(kind).env("TIDEGATE_BIN", static_binary()), COMMAND_TIMEOUT);
    PathBuf::from(output.trim())
}
