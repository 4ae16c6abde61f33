//! A cluster with shared configuration, in which every node has its own network namespace. The
//! namespaces are anonymous, so tests can run in parallel and leave nothing behind.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidegate_cli::setup::keys;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::namespace::Namespace;
use crate::harness::server::temp_dir;
use crate::harness::{
    FAKETIME_LIBRARY, Requirement, binary, load, paced, signal, try_run, wait_until_with_message,
};

pub(super) const REQUIREMENTS: [Requirement; 2] =
    [Requirement::Root, Requirement::Tool("ip", "iproute2")];
/// The limit for every wait, which allows for a heavily loaded host.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The result of a command. `text` has its standard output followed by its standard error.
pub(super) struct Output {
    pub(super) succeeded: bool,
    pub(super) text: String,
}

impl Output {
    /// Asserts the exit status, and that the output contains all `expected` parts.
    #[track_caller]
    pub(super) fn expect(self, succeeded: bool, expected: &[&str]) -> String {
        let has_parts = expected.iter().all(|part| self.text.contains(part));
        assert!(self.succeeded == succeeded && has_parts, "expected {expected:?}:\n{}", self.text);
        self.text
    }
}

/// Node `lbN` at 10.0.0.N.
pub(super) struct Member {
    pub(super) dir: TempDir,
    /// Shifts the clock of the node and its commands, such as `+31d`. It requires libfaketime.
    pub(super) clock_offset: Option<&'static str>,
    /// Replaces the binary under test for the node and its commands.
    pub(super) binary: Option<PathBuf>,
    /// The working directory of commands, which no node reads.
    operator_dir: PathBuf,
    process: Option<Child>,
    /// The process that took over in an upgrade.
    successor: Option<u32>,
    namespace: Namespace,
}

impl Member {
    pub(super) fn host(&self) -> Host {
        self.namespace.host()
    }

    /// Runs `ip` on the node's host.
    pub(super) fn ip(&self, arguments: &str) {
        self.namespace.ip(arguments);
    }

    fn tidegate(&self) -> Command {
        let mut command = match &self.binary {
            Some(path) => Command::new(path),
            None => Command::new(binary()),
        };
        if let Some(offset) = self.clock_offset {
            command.env("LD_PRELOAD", FAKETIME_LIBRARY);
            command.env("FAKETIME", offset).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        command
    }

    pub(super) fn start(&mut self) {
        let log =
            File::options().create(true).append(true).open(self.dir.path().join("log")).unwrap();
        let mut command = self.tidegate();
        command.args(["run", "lb.yaml", "--last-good", "last-good"]).current_dir(self.dir.path());
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.process = Some(self.host().run_inside(|| command.spawn().unwrap()));
    }

    /// Sends SIGTERM, and waits for the process to exit.
    pub(super) fn stop(&mut self) {
        let mut process = self.process.take().unwrap();
        signal(process.id(), libc::SIGTERM);
        assert!(process.wait().unwrap().success());
    }

    /// Sends SIGKILL.
    pub(super) fn kill(&mut self) {
        self.successor.take().into_iter().for_each(|pid| signal(pid, libc::SIGKILL));
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Replaces the process, and returns the new one's first status.
    pub(super) fn upgrade(&mut self) -> Value {
        self.try_upgrade().unwrap_or_else(|output| panic!("{}", output.text))
    }

    /// Like [`Member::upgrade`], but returns the command's output if it fails.
    pub(super) fn try_upgrade(&mut self) -> Result<Value, Output> {
        let output = self.run("upgrade");
        if !output.succeeded {
            return Err(output);
        }
        let status = self.wait_for(|status| status["pid"].is_u64());
        self.successor = status["pid"].as_u64().map(|pid| pid as u32);
        Ok(status)
    }

    /// A path in the node's state directory.
    pub(super) fn state_path(&self, name: &str) -> PathBuf {
        self.dir.path().join("state").join(name)
    }

    /// Makes every write of a revision fail, as on a full disk, or lets it succeed again.
    pub(super) fn set_store_writable(&self, is_writable: bool) {
        let temp_file = self.state_path("shared-config/write.new");
        let change = || match is_writable {
            true => fs::remove_dir(&temp_file),
            false => fs::create_dir_all(&temp_file),
        };
        wait_until_with_message(TIMEOUT, || change().ok(), || format!("{:?}", change()));
    }

    pub(super) fn edit_config(&self, from: &str, to: &str) {
        let path = self.dir.path().join("lb.yaml");
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(path, text.replace(from, to)).unwrap();
    }

    /// Returns a function that runs `tidegate` with the admin token on this node's host.
    pub(super) fn command(&self, arguments: &str) -> impl FnOnce() -> Output + Send + use<> {
        let (host, mut command) = (self.host(), self.tidegate());
        command.args(arguments.split(' ')).current_dir(&self.operator_dir);
        command.env("TIDEGATE_TOKEN_FILE", "token").env("DB_PASSWORD", "hunter2-4711");
        move || {
            let output = host.run_inside(|| try_run(&mut command, TIMEOUT)).expect("timed out");
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            Output { succeeded: output.status.success(), text }
        }
    }

    pub(super) fn run(&self, arguments: &str) -> Output {
        self.command(arguments)()
    }

    /// The node's status, or null if it does not respond.
    pub(super) fn status(&self) -> Value {
        serde_json::from_str(&self.run("status --json").text).unwrap_or_default()
    }

    /// Waits until the status satisfies `condition`, and returns it.
    #[track_caller]
    pub(super) fn wait_for(&self, condition: impl Fn(&Value) -> bool) -> Value {
        let poll = || Some(self.status()).filter(&condition);
        wait_until_with_message(TIMEOUT, paced(poll), || format!("{:#}", self.status())).0
    }

    /// Waits until the output of a command contains `expected`.
    #[track_caller]
    pub(super) fn wait_for_output(&self, arguments: &str, expected: &str) {
        let poll = || self.run(arguments).text.contains(expected).then_some(());
        wait_until_with_message(TIMEOUT, paced(poll), || {
            format!("{expected}: {}", self.run(arguments).text)
        });
    }

    /// Sends a request to port 8080, and returns the name of the backend that served it.
    pub(super) fn backend(&self) -> Result<String, String> {
        self.host().run_inside(|| load::send_request(SocketAddr::from(([127, 0, 0, 1], 8080)), "/"))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            println!(
                "--- end of a node's log:\n{}",
                lines[lines.len().saturating_sub(20)..].join("\n")
            );
        }
    }
}

/// Nodes on one bridge, with the backends `blue` at 10.0.0.254:81 and `green` on port 82.
pub(super) struct Site {
    pub(super) nodes: Vec<Member>,
    _backends: [Backend; 2],
    operator_dir: TempDir,
    switch: Namespace,
}

impl Site {
    /// Starts `size` nodes without rules, and waits until they have formed a cluster.
    pub(super) fn start(size: usize) -> Site {
        let switch = Namespace::new();
        // Without a fixed MAC address, a new port could change the address that nodes have cached.
        switch.ip("link add br0 address 02:00:00:00:00:fe up type bridge");
        switch.ip("address add 10.0.0.254/24 dev br0");
        let backends = [("blue", 81), ("green", 82)].map(|(name, port)| {
            Backend::start(switch.host(), ([10, 0, 0, 254], port).into(), name, &["--http"])
        });
        let mut site =
            Site { nodes: Vec::new(), _backends: backends, operator_dir: temp_dir(), switch };
        keys::generate(&site.path("cluster.keys")).unwrap();
        site.write("token", "secret\n");
        site.write("blue.yaml", &rules(81, ""));
        site.write("green.yaml", &rules(82, ""));
        for _ in 0..size {
            site.add_configured_host().start();
        }
        site.wait_for_cluster();
        site
    }

    /// The host of the backends, at 10.0.0.254.
    pub(super) fn gateway(&self) -> Host {
        self.switch.host()
    }

    /// Adds a host with an empty directory.
    pub(super) fn add_host(&mut self) -> &mut Member {
        let number = self.nodes.len() + 1;
        let namespace = Namespace::on_bridge(&self.switch.host(), number);
        let operator_dir = self.operator_dir.path().to_owned();
        self.nodes.push(Member {
            dir: temp_dir(),
            clock_offset: None,
            binary: None,
            operator_dir,
            process: None,
            successor: None,
            namespace,
        });
        &mut self.nodes[number - 1]
    }

    /// Adds a host with a configuration whose seed is the first node.
    pub(super) fn add_configured_host(&mut self) -> &mut Member {
        let number = self.nodes.len() + 1;
        let dir = self.add_host().dir.path().to_owned();
        for file in ["cluster.keys", "token"] {
            fs::copy(self.path(file), dir.join(file)).unwrap();
        }
        let peers = if number == 1 { "" } else { "\"10.0.0.1:9090\"" };
        let config = format!(
            "workers: 1\nadmin: {{ token_file: token }}\ncluster:\n  node_name: lb{number}\n  \
             bind_addr: \"10.0.0.{number}:9090\"\n  peers: [{peers}]\n  keys_file: cluster.keys\n  \
             state_dir: state\n  shared_config: true\n"
        );
        fs::write(dir.join("lb.yaml"), config).unwrap();
        &mut self.nodes[number - 1]
    }

    /// Connects the node with this index to the other nodes, or silently drops the packets between
    /// them. The backends stay reachable.
    pub(super) fn set_connected(&self, index: usize, connected: bool) {
        let others = (0..self.nodes.len()).filter(|other| *other != index);
        self.set_groups_connected(&[index], &Vec::from_iter(others), connected);
    }

    /// Like [`Site::set_connected`], for the packets between two groups of nodes.
    pub(super) fn set_groups_connected(&self, left: &[usize], right: &[usize], connected: bool) {
        let pairs = left.iter().flat_map(|&a| right.iter().map(move |&b| (a, b)));
        for (from, to) in pairs.flat_map(|(a, b)| [(a, b), (b, a)]) {
            let neighbor = format!("10.0.0.{} dev eth0", to + 1);
            self.nodes[from].namespace.ip(&match connected {
                true => format!("neighbor delete {neighbor}"),
                false => format!("neighbor replace {neighbor} lladdr 02:00:00:00:00:01"),
            });
        }
    }

    /// A path in the operator's directory.
    pub(super) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.operator_dir.path().join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Waits until every node is ready and sees all others.
    #[track_caller]
    pub(super) fn wait_for_cluster(&self) {
        for node in &self.nodes {
            node.wait_for(|status| {
                let is_confirmed = status["shared_config"]["confirmed"] != false;
                status["ready"] == true
                    && status["gossip"]["alive"] == self.nodes.len()
                    && is_confirmed
            });
        }
    }

    /// Waits until the nodes with these indexes agree that exactly they are the voters.
    #[track_caller]
    pub(super) fn wait_for_voters(&self, indexes: &[usize]) {
        let mut names: Vec<_> = indexes.iter().map(|index| format!("lb{}", index + 1)).collect();
        // The status lists nodes in natural order, so lb2 comes before lb10.
        names.sort_by_key(|name| (name.len(), name.clone()));
        let names = Value::from(names);
        for index in indexes {
            self.nodes[*index].wait_for(|status| status["shared_config"]["voters"] == names);
        }
    }

    /// Waits until every node runs the committed `revision`, and checks that it serves `backend`.
    #[track_caller]
    pub(super) fn wait_for_revision(&self, revision: u64, backend: &str) {
        for node in &self.nodes {
            node.wait_for(|status| runs(status, revision));
            assert_eq!(node.backend().as_deref(), Ok(backend));
        }
    }
}

/// Whether `status` is that of a ready node that runs the committed `revision`.
pub(super) fn runs(status: &Value, revision: u64) -> bool {
    let shared = &status["shared_config"];
    status["ready"] == true && shared["revision"] == revision && shared["on_probation"] == false
}

/// A rule on port 8080 for the backend on `backend_port`. `extra` is appended to the rule.
pub(super) fn rules(backend_port: u16, extra: &str) -> String {
    format!(
        "rules:\n  - name: web\n    listen: \"0.0.0.0:8080\"\n    protocol: http\n    \
         backends: [\"10.0.0.254:{backend_port}\"]\n{extra}"
    )
}

/// Like [`rules`], plus a rule whose JWT keys cannot be fetched. The rules therefore run, and then
/// fail their probation.
pub(super) fn failing_rules(backend_port: u16, extra: &str) -> String {
    rules(backend_port, extra)
        + "  - { name: jwt, listen: '127.0.0.1:8089', protocol: http, backends: ['10.0.0.254:81'], \
           auth: { jwt: { issuer: 'http://127.0.0.1:1', audience: api } } }\n"
}
