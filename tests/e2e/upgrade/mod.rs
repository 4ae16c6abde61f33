//! `tidegate upgrade` with real processes.

mod admin_token;
mod calendar_months;
mod cluster;
mod cluster_key;
mod cluster_secret;
mod concurrent;
mod discovery;
mod dns;
mod environment;
mod failures;
mod http3;
mod jwt_keys;
mod memory;
mod mirror;
mod old_processes;
mod overload;
mod plaintext;
mod port_ranges;
mod quotas;
mod revocations;
mod spans;
mod state;
mod traffic;
mod udp;
mod unconfirmed_backend;

use std::borrow::Borrow;
use std::fs;
use std::io::{self, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tidegate_test_support::response::Response;

use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::{binary, signal, try_run, wait_until, wait_until_with_message};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node that was started through a symbolic link, which tests can point at another program. All of
/// its processes share a process group, and are killed on drop.
pub(crate) struct UpgradableNode {
    node: Node,
    process_group: Option<u32>,
}

impl UpgradableNode {
    fn start(name: &str, config_text: &str) -> UpgradableNode {
        UpgradableNode::start_with(name, config_text, Command::new)
    }

    /// `command` builds the command that runs the binary at the given path with further arguments.
    fn start_with(
        name: &str,
        config_text: &str,
        command: impl FnOnce(PathBuf) -> Command,
    ) -> UpgradableNode {
        let mut node = UpgradableNode::stopped(Host::local(), name, &binary());
        node.rewrite_config(config_text);
        node.spawn(command);
        wait_until("the node is ready", TIMEOUT, || (node.get("/readyz")?.0 == 200).then_some(()));
        node
    }

    /// Creates the node's directory and installs `program`. The caller writes the configuration.
    pub(crate) fn stopped(host: Host, name: &str, program: &Path) -> UpgradableNode {
        // This configuration is invalid, so only `spawn` starts a node.
        let mut node = Node::launch(host, name, "rules: none");
        node.kill();
        symlink(program, node.config_path().with_file_name("tidegate")).unwrap();
        UpgradableNode { node, process_group: None }
    }

    /// Kills any remaining processes and starts the installed binary. Does not wait for readiness.
    pub(crate) fn spawn(&mut self, command: impl FnOnce(PathBuf) -> Command) {
        self.kill_process_group();
        let mut command = command(self.path("tidegate"));
        command.process_group(0);
        self.process_group = Some(self.node.relaunch_with(command));
    }

    /// Kills all processes, starts the installed binary, and waits until the node is ready.
    pub(crate) fn crash_and_restart(&mut self) {
        self.kill_process_group();
        // After an upgrade, the node is no child of this process, so it cannot be awaited.
        let lock = fs::File::open(self.path("state/lock")).unwrap();
        wait_until("the node has exited", TIMEOUT, || lock.try_lock().ok());
        lock.unlock().unwrap();
        self.spawn(Command::new);
        self.wait_ready();
    }

    fn kill_process_group(&mut self) {
        let Some(group) = self.process_group.take() else { return };
        // SAFETY: killpg takes no pointers. The group's leader has not been reaped, so its ID is valid.
        unsafe { libc::killpg(group as libc::pid_t, libc::SIGKILL) };
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.config_path().with_file_name(name)
    }

    /// Makes `program` the binary that the next upgrade starts.
    pub(crate) fn install(&self, program: &Path) {
        fs::remove_file(self.path("tidegate")).unwrap();
        symlink(program, self.path("tidegate")).unwrap();
    }

    /// Installs a shell script as the binary.
    fn install_script(&self, commands: &str) {
        // A child process writes the script. In this process, a concurrent fork could inherit the
        // descriptor, and executing the script would fail with ETXTBSY.
        let script = self.path("script");
        let mut writer = Command::new("sh");
        writer.args(["-c", r#"rm -f "$1"; printf '#!/bin/sh\n%s\n' "$0" > "$1""#, commands]);
        assert!(writer.arg(&script).status().unwrap().success());
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        self.install(&script);
    }

    /// Runs a command against the node. Returns its output, or its error message if it exits 1.
    #[track_caller]
    fn command(&self, arguments: &str) -> Result<String, String> {
        let mut command = Command::new(binary());
        command.args(arguments.split(' ')).env("TIDEGATE_ADMIN", format!("http://{}", self.admin));
        let output = try_run(&mut command, TIMEOUT * 2).expect("the command finishes");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match output.status.code() {
            Some(0) => Ok(text(&output.stdout)),
            Some(1) => Err(text(&output.stderr)),
            _ => panic!("{arguments}: {}\n{}", output.status, text(&output.stderr)),
        }
    }

    /// Upgrades the node, and returns the ID of the process that was replaced.
    #[track_caller]
    fn upgrade(&self) -> u32 {
        let previous = self.pid();
        let output = self.command("upgrade").unwrap();
        let current = self.pid();
        let version = self.status()["version"].as_str().unwrap().to_owned();
        let expected =
            format!("upgraded from {version} (pid {previous}) to {version} (pid {current})\n");
        assert!(output.starts_with(&expected) && current != previous, "{output}");
        previous
    }

    #[track_caller]
    fn status(&self) -> Value {
        let status = || Some(self.api_view("status")).filter(|status| !status.is_null());
        wait_until("the node responds", TIMEOUT, status).0
    }

    /// The ID of the current process.
    fn pid(&self) -> u32 {
        self.status()["pid"].as_u64().unwrap() as u32
    }

    /// Waits until `status` lists exactly these old processes.
    #[track_caller]
    fn wait_for_old_processes(&self, expected: &[u32]) {
        wait_until(&format!("the old processes are {expected:?}"), TIMEOUT, || {
            let status = self.status();
            let pids = status["old_processes"].as_array()?.iter().map(|old| old["pid"].as_u64());
            pids.eq(expected.iter().map(|pid| Some(u64::from(*pid)))).then_some(())
        });
    }

    #[track_caller]
    fn wait_for_metric(&self, name: &str, labels: &[&str], expected: f64) {
        let value = || self.metric(name, labels);
        let message = || format!("{name}{labels:?} is {expected} (it is {:?})", value());
        wait_until_with_message(TIMEOUT, || (value()? == expected).then_some(()), message);
    }
}

impl Deref for UpgradableNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for UpgradableNode {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}

impl Borrow<Node> for UpgradableNode {
    fn borrow(&self) -> &Node {
        &self.node
    }
}

impl Drop for UpgradableNode {
    fn drop(&mut self) {
        self.kill_process_group();
    }
}

/// Stops `nodes` gracefully at the same time, so that only their files preserve the state. `pid`
/// finds the current process of a node.
pub(crate) fn stop_together(nodes: &[UpgradableNode], pid: impl Fn(&UpgradableNode) -> u32) {
    let pids: Vec<u32> = nodes.iter().map(pid).collect();
    for pid in &pids {
        signal(*pid, libc::SIGTERM);
    }
    pids.into_iter().for_each(wait_for_exit);
}

#[track_caller]
pub(crate) fn wait_for_exit(pid: u32) {
    wait_until(&format!("process {pid} exits"), TIMEOUT, || {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        // The main thread can be a zombie while other threads still keep sockets and locks open.
        let has_exited = status.contains("State:\tZ") && status.contains("Threads:\t1\n");
        (status.is_empty() || has_exited).then_some(())
    });
}

/// An HTTP/1.1 connection that stays open between requests.
struct HttpConnection(BufReader<TcpStream>);

impl HttpConnection {
    fn open(address: SocketAddr) -> io::Result<HttpConnection> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(HttpConnection(BufReader::new(stream)))
    }

    fn get(&mut self, path: &str) -> io::Result<Response> {
        self.get_with(path, "")
    }

    /// `headers` are complete lines.
    fn get_with(&mut self, path: &str, headers: &str) -> io::Result<Response> {
        let request = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}\r\n");
        self.0.get_ref().write_all(request.as_bytes())?;
        Response::read(&mut self.0)
    }
}

/// Sends one request on a new connection, and returns the status.
#[track_caller]
fn get(address: SocketAddr, path: &str) -> u16 {
    HttpConnection::open(address).unwrap().get(path).unwrap().status
}
