//! Nodes that run `tidegate run` in separate processes. Each has its own configuration directory
//! and is queried through its admin listener.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidegate_admin::Client;
use tidegate_test_support::cluster::with_secret;

use super::host::Host;
use super::{binary, cpu_time, free_port, signal, wait_until};

/// The default timeout, for node startup and for any wait without a specific bound.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout of one connect or read. It outlasts a stall on a busy host, but ends before a node's
/// 10 s header timeout could unblock the request by closing other connections.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(8);

/// A running node, killed on drop. The end of its log is printed if the test fails.
pub(crate) struct Node {
    child: Child,
    pub(crate) host: Host,
    pub(crate) name: String,
    directory: TempDir,
    pub(crate) admin: SocketAddr,
    config_text: String,
}

impl Node {
    /// Starts a node and waits until it is ready. `config_text` omits the `admin` section.
    pub(crate) fn start(host: Host, name: &str, config_text: &str) -> Node {
        let node = Node::launch(host, name, config_text);
        node.wait_ready();
        node
    }

    /// Starts a node and does not wait.
    pub(crate) fn launch(host: Host, name: &str, config_text: &str) -> Node {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let admin = SocketAddr::new(ip, host.run_inside(|| free_port(ip)));
        Node::launch_with_admin(host, name, admin, config_text)
    }

    /// Like `launch`, with the admin listener at `admin`.
    pub(crate) fn launch_with_admin(
        host: Host,
        name: &str,
        admin: SocketAddr,
        config_text: &str,
    ) -> Node {
        let directory = tempfile::Builder::new().prefix("tidegate-e2e-").tempdir().unwrap();
        let config = directory.path().join("lb.yaml");
        fs::write(&config, with_admin(admin, config_text)).unwrap();
        let child = spawn(&host, &directory);
        Node { child, host, name: name.into(), directory, admin, config_text: config_text.into() }
    }

    /// The path of the configuration file.
    pub(crate) fn config_path(&self) -> PathBuf {
        self.directory.path().join("lb.yaml")
    }

    /// The last configuration written, without `admin`.
    pub(crate) fn config_text(&self) -> &str {
        &self.config_text
    }

    /// Writes the configuration in place.
    pub(crate) fn rewrite_config(&mut self, config_text: &str) {
        self.config_text = config_text.into();
        fs::write(self.config_path(), with_admin(self.admin, config_text)).unwrap();
    }

    /// Replaces the configuration file by rename, as editors do.
    pub(crate) fn replace_config(&mut self, config_text: &str) {
        self.config_text = config_text.into();
        let temp_file = self.directory.path().join(".lb.yaml.new");
        fs::write(&temp_file, with_admin(self.admin, config_text)).unwrap();
        fs::rename(temp_file, self.config_path()).unwrap();
    }

    pub(crate) fn signal(&self, signal_number: i32) {
        signal(self.child.id(), signal_number);
    }

    /// Kills the process with SIGKILL and reaps it.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Kills the node and starts it again with the same configuration, like a new container: only an
    /// explicit `state_dir` survives. Does not wait for readiness.
    pub(crate) fn relaunch(&mut self) {
        self.relaunch_with(Command::new(binary()));
    }

    /// Like [`Node::relaunch`], but keeps the default state directory.
    pub(crate) fn restart(&mut self) {
        self.kill();
        self.child = spawn(&self.host, &self.directory);
    }

    /// Like [`Node::relaunch`], inside the cgroup with the directory `cgroup`.
    pub(crate) fn relaunch_in_cgroup(&mut self, cgroup: &Path) {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(cgroup).arg(binary());
        self.relaunch_with(shell);
    }

    /// Like [`Node::relaunch`]. `command` runs the binary with the arguments that are appended to it.
    /// Returns the process ID.
    pub(crate) fn relaunch_with(&mut self, command: Command) -> u32 {
        self.kill();
        let _ = fs::remove_dir_all(self.directory.path().join("lb.state"));
        self.child = spawn_with(command, &self.host, &self.directory);
        self.child.id()
    }

    /// Waits for the process to exit. Returns its status and the time taken.
    #[track_caller]
    pub(crate) fn wait_exit(&mut self, timeout: Duration) -> (ExitStatus, Duration) {
        let description = format!("{} exits", self.name);
        let child = &mut self.child;
        wait_until(&description, timeout, || child.try_wait().unwrap())
    }

    /// Waits until `/readyz` returns 200, and returns the time taken.
    #[track_caller]
    pub(crate) fn wait_ready(&self) -> Duration {
        let description = format!("{} is ready", self.name);
        wait_until(&description, DEFAULT_TIMEOUT, || (self.get("/readyz")?.0 == 200).then_some(()))
            .1
    }

    /// Waits until the log contains `text`.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, text: &str) {
        wait_until(&format!("{} logs `{text}`", self.name), DEFAULT_TIMEOUT, || {
            self.log().find(text)
        });
    }

    /// Waits until the node has accepted `count` connections since it started.
    #[track_caller]
    pub(crate) fn wait_for_connections(&self, count: u64) {
        let description = format!("{} has accepted {count} connections", self.name);
        wait_until(&description, DEFAULT_TIMEOUT, || {
            (self.connection_count()? >= count).then_some(())
        });
    }

    /// The number of connections that the node has accepted.
    pub(crate) fn connection_count(&self) -> Option<u64> {
        Some(self.metric("tidegate_connections_total", &[])? as u64)
    }

    /// Waits until the node has no open connections. The metrics count a session only when it ends,
    /// which may be after its client has seen the result.
    #[track_caller]
    pub(crate) fn wait_idle(&self) {
        wait_until(&format!("{} is idle", self.name), DEFAULT_TIMEOUT, || {
            (self.metric("tidegate_connections_active", &[])? == 0.0).then_some(())
        });
    }

    /// Returns the status and body from the admin listener, or `None` if it does not respond.
    pub(crate) fn get(&self, path: &str) -> Option<(u16, String)> {
        self.host.run_inside(|| http_get(self.admin, path))
    }

    /// Runs a `tidegate` command against a node on the local host. Returns its output, or its error.
    pub(crate) fn cli(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).args(["--admin", &format!("http://{}", self.admin)]);
        let output = super::try_run(&mut command, DEFAULT_TIMEOUT).expect("the command finishes");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Fetches an admin API view. Returns [`Value::Null`] if the node does not respond.
    pub(crate) fn api_view(&self, name: &str) -> Value {
        fetch_api_view(&self.host, self.admin, name)
    }

    /// Each member's state by name, as this node sees it. Empty if the node does not respond.
    pub(crate) fn members(&self) -> BTreeMap<String, String> {
        parse_members(&self.api_view("members"))
    }

    /// Whether this node sees exactly these members alive. Members in other states are ignored.
    pub(crate) fn sees_alive(&self, names: &[&str]) -> bool {
        let members = self.members();
        members.values().filter(|state| *state == "alive").count() == names.len()
            && names.iter().all(|name| members.get(*name).is_some_and(|state| state == "alive"))
    }

    /// A member's state, as this node sees it.
    pub(crate) fn member_state(&self, name: &str) -> String {
        self.members().get(name).cloned().unwrap_or_default()
    }

    /// The sum of a metric's series that have all of the given `key="value"` labels.
    pub(crate) fn metric(&self, name: &str, labels: &[&str]) -> Option<f64> {
        let (_, text) = self.get("/metrics")?;
        let values = text.lines().filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            let label_set = series.strip_prefix(name)?;
            let name_matches = label_set.is_empty() || label_set.starts_with('{');
            (name_matches && labels.iter().all(|label| label_set.contains(label)))
                .then(|| value.parse().ok())?
        });
        let values: Vec<f64> = values.collect();
        (!values.is_empty()).then(|| values.iter().sum())
    }

    /// The total CPU time of the process.
    pub(crate) fn cpu_time(&self) -> Duration {
        cpu_time(self.child.id())
    }

    /// The resident memory of the process in bytes, without the files that it maps.
    pub(crate) fn anonymous_memory(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let value = status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap();
        value.parse::<u64>().unwrap() * 1024
    }

    /// The nice value of each thread with this name.
    pub(crate) fn nice_values(&self, thread: &str) -> Vec<i32> {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        let stats =
            tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("stat")).ok());
        let nice_values = stats.filter_map(|stat| {
            let (name, fields) = stat.rsplit_once(')')?;
            let name_matches = name.split_once('(')?.1 == thread;
            name_matches.then(|| fields.split_whitespace().nth(16)?.parse().ok())?
        });
        nice_values.collect()
    }

    /// The node's stdout and stderr so far.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(30)..].join("\n");
            println!("--- {}, end of its log:\n{tail}", self.name);
        }
    }
}

fn with_admin(admin: SocketAddr, config_text: &str) -> String {
    format!("admin: {{ listen: \"{admin}\" }}\n{}", with_secret(config_text))
}

/// Starts `tidegate run` in `directory`, and appends its output to the file `log` there.
fn spawn(host: &Host, directory: &TempDir) -> Child {
    spawn_with(Command::new(binary()), host, directory)
}

/// Like [`spawn`]. `command` runs the binary with the arguments that are appended to it.
fn spawn_with(mut command: Command, host: &Host, directory: &TempDir) -> Child {
    let log = File::options()
        .create(true)
        .append(true)
        .open(directory.path().join("log"))
        .expect("the log can be written");
    host.run_inside(|| {
        command
            .args(["run", "--config", "lb.yaml"])
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", binary().display()))
    })
}

/// Fetches an admin API view from inside the node's network namespace.
pub(crate) fn fetch_api_view(host: &Host, admin: SocketAddr, name: &str) -> Value {
    let response = host.run_inside(|| http_get(admin, &format!("/api/v1/{name}")));
    let Some((200, body)) = response else { return Value::Null };
    serde_json::from_str(&body).unwrap_or_default()
}

/// Extracts each member's state by name from the `members` view.
pub(crate) fn parse_members(view: &Value) -> BTreeMap<String, String> {
    let members = view["members"].as_array().into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    members.map(|member| (text(&member["name"]), text(&member["state"]))).collect()
}

/// The token that the node at `admin` has generated, or `None` if no such node responds.
pub(crate) fn generated_token(admin: SocketAddr) -> Option<String> {
    with_client(admin, async |client| client.local_token().await)
}

/// The `Authorization` header with the [`generated_token`], for a raw request.
pub(crate) fn generated_authorization(admin: SocketAddr) -> Option<String> {
    Some(format!("Authorization: Bearer {}\r\n", generated_token(admin)?))
}

/// A link that signs a browser in to the node at `admin`, if that node has generated its token.
pub(crate) fn sign_in_link(admin: SocketAddr) -> Option<String> {
    with_client(admin, async |client| {
        client.local_token().await?;
        client.sign_in_link().await.ok()
    })
}

/// Runs `call` on a new thread, because the caller may be inside a runtime. The thread inherits the
/// caller's network namespace.
fn with_client<T: Send>(admin: SocketAddr, call: impl AsyncFnOnce(Client) -> T + Send) -> T {
    let run = move || {
        let client = Client::new(admin.to_string().parse().unwrap(), None).with_timeout(IO_TIMEOUT);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(call(client))
    };
    thread::scope(|scope| scope.spawn(run).join().unwrap())
}

/// Sends an HTTP GET request and returns the status and body. If an admin API requires its generated
/// token, the request is repeated with that token.
pub(crate) fn http_get(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    http_get_within(IO_TIMEOUT, address, path)
}

/// Like [`http_get`], with another timeout for the connect and for each read.
pub(crate) fn http_get_within(
    timeout: Duration,
    address: SocketAddr,
    path: &str,
) -> Option<(u16, String)> {
    let response = send_get(timeout, address, path, "")?;
    if response.0 == 401
        && path.starts_with("/api/v1/")
        && let Some(header) = generated_authorization(address)
    {
        return send_get(timeout, address, path, &header);
    }
    Some(response)
}

fn send_get(
    timeout: Duration,
    address: SocketAddr,
    path: &str,
    headers: &str,
) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&address, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\n\r\n")
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok()?;
    Some((status, body.to_owned()))
}
