//! Nodes `lb1`, `lb2`, … at 10.0.0.1, 10.0.0.2, …, each in its own network namespace. The calling
//! thread's namespace contains their bridge, the DNS server, the CA and the clients.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tidegate_cli::setup::keys;

use super::ca::Ca;
use super::client::Connection;
use crate::harness::host::Host;
use crate::harness::namespace::Namespace;
use crate::harness::node::Node;
use crate::harness::server::{Server, path_string, temp_dir};
use crate::harness::{binary, paced, run, wait_until, wait_until_with_message};

pub(crate) const GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 254));
/// The limit for every wait, which allows for a heavily loaded host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(100);
/// A rule on port 80 that redirects every request to HTTPS.
pub(crate) const REDIRECT: &str = "  - { name: plain, listen: \"0.0.0.0:80\", protocol: http, \
     routes: [{ redirect: \"https://{host}/\" }] }\n";

/// The `rules` section: a rule on port 443 with the entries `tls`, followed by `others`.
pub(crate) fn rules(tls: &str, others: &str) -> String {
    format!(
        "rules:\n  - {{ name: site, listen: \"0.0.0.0:443\", protocol: http, tls: {{ {tls} }}, \
         routes: [{{ respond: {{ status: 200, body: hello }} }}] }}\n{others}"
    )
}

#[track_caller]
pub(crate) fn wait_for<T>(description: &str, poll: impl FnMut() -> Option<T>) -> T {
    wait_until(description, TIMEOUT, paced(poll)).0
}

#[track_caller]
pub(crate) fn wait_ready(node: &Node) {
    wait_for("the node is ready", || node.get("/readyz").filter(|(status, _)| *status == 200));
}

pub(crate) struct Site {
    pub(crate) nodes: Vec<Node>,
    namespaces: Vec<Namespace>,
    dns: Server,
    dir: TempDir,
}

impl Site {
    /// Creates `size` hosts and a DNS server that resolves every name to the first. The calling
    /// thread must have its own network and mount namespaces.
    pub(crate) fn new(size: usize) -> Site {
        let ip = |arguments: &str| run(Command::new("ip").args(arguments.split(' ')), TIMEOUT);
        // Without a fixed address, the bridge would change its own with each new port.
        ip("link add br0 address 02:00:00:00:00:fe up type bridge");
        ip("address add 10.0.0.254/24 dev br0");
        let add_host = |number| Namespace::on_bridge(&Host::local(), number);
        let namespaces = (1..=size).map(add_host).collect();
        let mut dns = Command::new("pebble-challtestsrv");
        dns.args(["-dns01", "10.0.0.254:53", "-management", "10.0.0.254:8055"]);
        dns.args([
            "-http01=",
            "-https01=",
            "-tlsalpn01=",
            "-defaultIPv6=",
            "-defaultIPv4=10.0.0.1",
        ]);
        let dns = Server::launch(dns, (GATEWAY, 8055).into(), temp_dir());
        let site = Site { nodes: Vec::new(), namespaces, dns, dir: temp_dir() };
        keys::generate(&site.dir.path().join("cluster.keys")).unwrap();
        let resolv_conf = site.write("resolv.conf", "nameserver 10.0.0.254\n");
        run(Command::new("mount").args(["--bind", &resolv_conf, "/etc/resolv.conf"]), TIMEOUT);
        site
    }

    /// The network of the host with this index.
    pub(crate) fn host(&self, index: usize) -> Host {
        self.namespaces[index].host()
    }

    /// The path of a file in the working directory of commands.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a file that all hosts can read, and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.dir.path().join(name), text).unwrap();
        path_string(&self.dir.path().join(name))
    }

    /// The configuration of a node without `admin`. A single node has no `cluster` section.
    pub(crate) fn config(&self, index: usize, rules: &str) -> String {
        let base = format!("workers: 1\nshutdown_timeout: 1s\nstate_dir: state\n{rules}");
        if self.namespaces.len() == 1 {
            return base;
        }
        let peers: Vec<_> = (0..self.namespaces.len()).map(|i| format!("{}:9090", ip(i))).collect();
        format!(
            "{base}cluster:\n  node_name: lb{}\n  bind_addr: {:?}\n  peers: {peers:?}\n  \
             keys_file: {:?}\n",
            index + 1,
            peers[index],
            self.dir.path().join("cluster.keys")
        )
    }

    /// Starts all nodes, and waits until they are ready and see each other.
    pub(crate) fn start(&mut self, rules: &str) {
        for (index, namespace) in self.namespaces.iter().enumerate() {
            let (name, config) = (format!("lb{}", index + 1), self.config(index, rules));
            self.nodes.push(Node::launch(namespace.host(), &name, &config));
        }
        self.wait_for_cluster();
    }

    /// Starts all nodes without rules, and waits until they accept `apply` and may place orders.
    pub(crate) fn start_with_shared_config(&mut self) {
        self.start(&format!("rules:\n{REDIRECT}"));
        let token = self.write("token", "secret\n");
        for index in 0..self.nodes.len() {
            let (config, node) = (self.config(index, ""), &mut self.nodes[index]);
            node.kill();
            let admin = format!("admin: {{ listen: \"{}\", token_file: {token:?} }}", node.admin);
            fs::write(node.config_path(), format!("{admin}\n{config}  shared_config: true\n"))
                .unwrap();
        }
        self.nodes.iter_mut().for_each(|node| node.relaunch());
        for index in 0..self.nodes.len() {
            wait_ready(&self.nodes[index]);
            wait_for("the cluster forms", || {
                let status = self.run(index, "status --json");
                let status: Value = serde_json::from_str(&status).unwrap();
                let is_confirmed = status["shared_config"]["confirmed"] != false;
                // A node orders nothing in its first 2 s.
                let may_order = status["uptime_s"].as_f64() > Some(2.0);
                (status["gossip"]["alive"] == self.nodes.len() && is_confirmed && may_order)
                    .then_some(())
            });
        }
    }

    pub(crate) fn wait_for_cluster(&self) {
        let names: Vec<_> = self.nodes.iter().map(|node| node.name.as_str()).collect();
        for node in &self.nodes {
            wait_ready(node);
            wait_for("the cluster forms", || {
                (names.len() == 1 || node.sees_alive(&names)).then_some(())
            });
        }
    }

    /// Replaces the rules of all nodes. Does not wait for the reload.
    pub(crate) fn reload(&mut self, rules: &str) {
        for index in 0..self.nodes.len() {
            let config = self.config(index, rules);
            self.nodes[index].replace_config(&config);
            self.nodes[index].signal(libc::SIGHUP);
        }
    }

    /// Stops a node gracefully and starts it again, optionally with an empty state directory.
    pub(crate) fn restart(&mut self, index: usize, keeps_state: bool) {
        let node = &mut self.nodes[index];
        node.signal(libc::SIGTERM);
        node.wait_exit(TIMEOUT);
        if !keeps_state {
            fs::remove_dir_all(node.config_path().with_file_name("state")).unwrap();
        }
        node.relaunch();
        wait_ready(node);
    }

    /// Connects a node to the other nodes, or drops the packets between them. The CA can still
    /// reach every node.
    pub(crate) fn set_connected(&self, index: usize, is_connected: bool) {
        let others = (0..self.nodes.len()).filter(|other| *other != index);
        for (from, to) in others.flat_map(|other| [(index, other), (other, index)]) {
            self.namespaces[from].ip(&match is_connected {
                true => format!("neighbor delete {} dev eth0", ip(to)),
                false => format!("neighbor replace {} dev eth0 lladdr 02:00:00:00:00:01", ip(to)),
            });
        }
    }

    /// Sends a command to the DNS server, such as `add-a`.
    pub(crate) fn change_dns(&self, command: &str, arguments: &Value) {
        let (mut stream, body) =
            (TcpStream::connect(self.dns.address).unwrap(), arguments.to_string());
        let length = body.len();
        write!(stream, "POST /{command} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}")
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.0 200"), "{response}");
    }

    /// Resolves every name to this node.
    pub(crate) fn point_dns_at(&self, index: usize) {
        self.change_dns("set-default-ipv4", &json!({ "ip": ip(index) }));
    }

    /// Runs a `tidegate` command against a node, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, index: usize, arguments: &str) -> String {
        let (node, mut command) = (&self.nodes[index], Command::new(binary()));
        command.args(arguments.split(' ')).current_dir(self.dir.path());
        command.env("TIDEGATE_ADMIN", format!("http://{}", node.admin));
        if self.dir.path().join("token").exists() {
            command.env("TIDEGATE_TOKEN_FILE", "token");
        }
        node.host.run_inside(|| run(&mut command, TIMEOUT))
    }

    /// Waits until a node's entry for `name` in the admin API satisfies `condition`.
    #[track_caller]
    pub(crate) fn wait_for_entry(
        &self,
        index: usize,
        name: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let poll = || {
            std::thread::sleep(Duration::from_millis(40));
            Some(self.entry(index, name)).filter(&condition)
        };
        wait_until_with_message(TIMEOUT, poll, || format!("{:#}", self.entry(index, name))).0
    }

    /// A node's entry for `name` in the admin API, or null.
    pub(crate) fn entry(&self, index: usize, name: &str) -> Value {
        let view = self.nodes[index].api_view("certificates");
        let mut entries = view["certificates"].as_array().into_iter().flatten();
        entries.find(|entry| entry["name"] == name).cloned().unwrap_or_default()
    }

    /// Waits until a node reports a failed order whose message contains `text`. Returns the message.
    #[track_caller]
    pub(crate) fn wait_for_error(&self, index: usize, name: &str, text: &str) -> String {
        let message = |entry: &Value| entry["error"]["message"].as_str().unwrap_or("").to_owned();
        message(&self.wait_for_entry(index, name, |entry| message(entry).contains(text)))
    }

    /// Waits until all nodes serve the same valid certificate, and returns its serial number.
    #[track_caller]
    pub(crate) fn wait_for_certificate(&self, ca: &Ca, name: &str) -> String {
        self.wait_for_renewal(ca, name, "")
    }

    /// Like [`Site::wait_for_certificate`], for a serial number other than `old`.
    #[track_caller]
    pub(crate) fn wait_for_renewal(&self, ca: &Ca, name: &str, old: &str) -> String {
        wait_for(&format!("all nodes serve a new certificate for {name}"), || {
            let first = served(0, ca, name).filter(|serial| serial != old)?;
            let is_shared =
                (1..self.nodes.len()).all(|i| served(i, ca, name).as_ref() == Some(&first));
            is_shared.then_some(first)
        })
    }
}

/// The address of the node with this index.
pub(crate) fn ip(index: usize) -> IpAddr {
    IpAddr::from([10, 0, 0, index as u8 + 1])
}

pub(crate) fn https(index: usize) -> SocketAddr {
    SocketAddr::new(ip(index), 443)
}

/// The serial number that a node serves for `name`, if the certificate is valid and from `ca`.
pub(crate) fn served(index: usize, ca: &Ca, name: &str) -> Option<String> {
    Some(Connection::open(https(index), name, &ca.trust).ok()?.certificate().serial)
}
