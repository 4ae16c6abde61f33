//! No process admits what the cluster has revoked, not even for its first request.

use std::io::{BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use socket2::{Domain, Socket, Type};
use tidegate_test_support::oidc::{Browser, Provider};
use tidegate_test_support::response::Response;

use crate::harness::host::Host;
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, binary, paced, run, signal, wait_until};
use crate::upgrade::{UpgradableNode, stop_together};

const TIMEOUT: Duration = Duration::from_secs(60);
const URL: &str = "http://localhost/";
/// How long the slow peer is frozen after the starting node has bound its listeners.
const PEER_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Denial {
    Ban,
    FileKey,
    StoredKey,
    AdminToken,
    SignOut,
}

impl Denial {
    /// The statuses that reject a request. `None` is a closed connection, and 503 comes from a store
    /// that is still catching up.
    fn rejections(self) -> &'static [Option<u16>] {
        match self {
            Denial::Ban => &[Some(403), None],
            Denial::FileKey | Denial::StoredKey | Denial::SignOut => &[Some(401)],
            Denial::AdminToken => &[Some(401), Some(503), None],
        }
    }
}

/// The way in which a process could miss a denial.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Scenario {
    Join,
    Restart,
    SlowPeer,
    Upgrade,
    StandaloneUpgrade,
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn first_request_is_rejected_after_a_join_a_restart_a_slow_peer_and_an_upgrade() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    use Denial::{AdminToken, Ban, FileKey, SignOut, StoredKey};
    use Scenario::{Join, Restart, SlowPeer, StandaloneUpgrade, Upgrade};
    let mut failures = Vec::new();
    for scenario in [Join, Restart, SlowPeer, Upgrade, StandaloneUpgrade] {
        // A rule with a store delays the listeners, which would hide a missing fetch of other state.
        for denials in [&[Ban, FileKey, SignOut][..], &[StoredKey, AdminToken]] {
            for (denial, status) in denials.iter().zip(first_statuses(scenario, denials)) {
                if !denial.rejections().contains(&status) {
                    failures.push(format!("{scenario:?}, {denial:?}: {status:?}"));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn sign_out_in_an_old_process_reaches_all_processes_and_the_disk() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    for size in [1, 2] {
        let mut site = Site::start(size, false);
        site.start_peer();
        let client = site.add_client(Denial::SignOut, 2);
        let [mut oldest, mut old] = [(); 2].map(|()| site.upgrade_behind(0, &[&client]).remove(0));
        let mut at_peer = site.upgrade_behind(size - 1, &[&client]).remove(0);

        oldest.send(&client.sign_out_request());
        assert_eq!(oldest.status(), Some(303));
        assert_eq!(site.connect(0, &client).request(&client), Some(401), "{size} nodes");
        assert_eq!([old.request(&client), at_peer.request(&client)], [Some(401); 2]);

        stop_together(&site.nodes, pid);
        site.nodes[0].spawn(Command::new);
        assert_eq!(site.connect(0, &client).request(&client), Some(401), "{size} nodes");
    }
}

/// Returns the status of each denied client's first request to the process that may have missed
/// the denial.
fn first_statuses(scenario: Scenario, denials: &[Denial]) -> Vec<Option<u16>> {
    let size = if scenario == Scenario::StandaloneUpgrade { 1 } else { 2 };
    let mut site = Site::start(size, denials.contains(&Denial::StoredKey));
    let [clients, others] = [2, 3].map(|number| {
        Vec::from_iter(denials.iter().map(|denial| site.add_client(*denial, number)))
    });
    let tested = site.nodes.len() - 1;
    if scenario != Scenario::Join {
        site.start_peer();
        site.wait_for_admission(tested, &clients);
    }
    let statuses = match scenario {
        Scenario::Upgrade | Scenario::StandaloneUpgrade => {
            let connections = site.upgrade_behind(tested, &Vec::from_iter(&clients));
            let deny_and_request = |(client, mut connection): (&Client, Connection)| {
                site.deny(tested, client);
                connection.request(client)
            };
            clients.iter().zip(connections).map(deny_and_request).collect()
        }
        Scenario::Join | Scenario::Restart | Scenario::SlowPeer => {
            match scenario {
                Scenario::Join => site.copy_keys_file(),
                _ => stop_together(&site.nodes[1..], pid),
            }
            clients.iter().for_each(|client| site.deny(0, client));
            site.start_with_waiting_requests(&clients, scenario == Scenario::SlowPeer)
        }
    };
    // The node must not simply reject everyone.
    site.wait_for_admission(tested, &others);
    statuses
}

/// One node, or a cluster of two. Each node has a rule for each kind of client.
struct Site {
    nodes: Vec<UpgradableNode>,
    /// The listeners of each node, in the order of [`Denial`].
    addresses: Vec<[SocketAddr; 5]>,
    _provider: Provider,
}

/// The user of a credential.
struct Client {
    denial: Denial,
    /// The client's name, and the last byte of its address if it can be banned.
    number: u8,
    header: String,
}

struct Connection(BufReader<TcpStream>);

impl Site {
    /// Configures all nodes, and starts the first.
    fn start(size: usize, has_store: bool) -> Site {
        let (provider, seed) = (Provider::start(), free_loopback_addr());
        let (mut nodes, mut addresses) = (Vec::<UpgradableNode>::new(), Vec::new());
        for name in ["n1", "n2"].into_iter().take(size) {
            let mut node = UpgradableNode::stopped(Host::local(), name, &binary());
            let [open, file, store, oidc] = [(); 4].map(|()| free_loopback_addr());
            let client = provider.yaml(&node.path(""));
            let mut config = "workers: 1\nstate_dir: state\nrules:\n".to_owned();
            for (listen, auth) in [
                (open, String::new()),
                (file, "auth: { api_keys: { file: keys.csv } }".to_owned()),
                (store, "auth: { api_keys: { store: customers } }".to_owned()),
                (oidc, format!("auth: {{ oidc: {{ {client}, allow: all }} }}")),
            ] {
                if listen == store && !has_store {
                    continue;
                }
                config += &format!(
                    "- {{ listen: '{listen}', protocol: http, http: {{ keep_alive: 1h }}, \
                     routes: [{{ respond: 200 }}], {auth} }}\n"
                );
            }
            if size > 1 {
                let (bind, peers) = match nodes.len() {
                    0 => (seed, String::new()),
                    _ => (free_loopback_addr(), format!("'{seed}'")),
                };
                config += &format!(
                    "cluster: {{ node_name: {name}, bind_addr: '{bind}', peers: [{peers}] }}\n"
                );
            }
            node.rewrite_config(&config);
            addresses.push([open, file, store, node.admin, oidc]);
            nodes.push(node);
        }
        cli(&nodes[0], "api-keys add first --file keys.csv");
        nodes[0].spawn(Command::new);
        nodes[0].wait_ready();
        Site { nodes, addresses, _provider: provider }
    }

    /// Starts the second node, if there is one.
    fn start_peer(&mut self) {
        if self.nodes.len() > 1 {
            self.copy_keys_file();
            self.nodes[1].spawn(Command::new);
            self.nodes[1].wait_ready();
        }
    }

    fn copy_keys_file(&self) {
        fs::copy(self.nodes[0].path("keys.csv"), self.nodes[1].path("keys.csv")).unwrap();
    }

    /// Creates a credential at the first node.
    fn add_client(&self, denial: Denial, number: u8) -> Client {
        let node = &self.nodes[0];
        let bearer =
            |command: String| format!("Authorization: Bearer {}", cli(node, &command).trim());
        let header = match denial {
            Denial::Ban => "Accept: */*".to_owned(),
            Denial::FileKey => {
                let header = bearer(format!("api-keys add u{number} --file keys.csv"));
                cli(node, "reload");
                header
            }
            Denial::StoredKey => {
                bearer(format!("api-keys add u{number} --store customers --min-copies 1"))
            }
            Denial::AdminToken => {
                bearer(format!("tokens create u{number} --role admin --min-copies 1"))
            }
            Denial::SignOut => {
                let mut browser = Browser::new();
                browser.resolve("localhost", self.addresses[0][denial as usize]);
                let callback = browser.authorize(URL);
                assert_eq!(browser.navigate(&callback).status, 303);
                format!("Cookie: {}", browser.cookie_header(URL))
            }
        };
        Client { denial, number, header }
    }

    /// Denies access at `node`, and returns as soon as the node has confirmed that.
    fn deny(&self, node: usize, client: &Client) {
        let (command, number) = (|line: String| drop(cli(&self.nodes[node], &line)), client.number);
        match client.denial {
            Denial::Ban => command(format!("ban 127.0.0.{number}")),
            Denial::FileKey => {
                command(format!("api-keys revoke u{number} --file keys.csv"));
                command("reload".to_owned());
            }
            Denial::StoredKey => {
                command(format!("api-keys revoke u{number} --store customers --min-copies 1"));
            }
            Denial::AdminToken => command(format!("tokens revoke u{number} --min-copies 1")),
            Denial::SignOut => {
                let mut connection = self.connect(node, client);
                connection.send(&client.sign_out_request());
                assert_eq!(connection.status(), Some(303));
            }
        }
    }

    /// Starts the second node, and sends each request as soon as the kernel accepts its connection.
    fn start_with_waiting_requests(
        &mut self,
        clients: &[Client],
        is_peer_slow: bool,
    ) -> Vec<Option<u16>> {
        let peer = pid(&self.nodes[0]);
        if is_peer_slow {
            signal(peer, libc::SIGSTOP);
        }
        self.nodes[1].spawn(Command::new);
        let mut connections = Vec::new();
        for client in clients {
            let mut connection = self.connect(1, client);
            connection.send(&client.request());
            connections.push(connection);
        }
        if is_peer_slow {
            thread::sleep(PEER_DELAY);
            signal(peer, libc::SIGCONT);
        }
        connections.iter_mut().map(Connection::status).collect()
    }

    /// Upgrades `node`, and returns a connection of each client to the process that was replaced.
    fn upgrade_behind(&self, node: usize, clients: &[&Client]) -> Vec<Connection> {
        let mut connections = Vec::new();
        for client in clients {
            let mut connection = self.connect(node, client);
            assert_eq!(connection.request(client), Some(200), "{:?}", client.denial);
            connections.push(connection);
        }
        cli(&self.nodes[node], "upgrade");
        let has_joined = || {
            self.nodes.len() == 1 || self.nodes.iter().all(|node| node.sees_alive(&["n1", "n2"]))
        };
        wait_until("the node has rejoined", TIMEOUT, paced(|| has_joined().then_some(())));
        connections
    }

    #[track_caller]
    fn wait_for_admission(&self, node: usize, clients: &[Client]) {
        for client in clients {
            let is_admitted = || self.connect(node, client).request(client) == Some(200);
            let description = format!("the client without a {:?} is admitted", client.denial);
            wait_until(&description, TIMEOUT, paced(|| is_admitted().then_some(())));
        }
    }

    /// Repeats only the connect, until the listener is bound.
    fn connect(&self, node: usize, client: &Client) -> Connection {
        let host = if client.denial == Denial::Ban { client.number } else { 1 };
        let source = SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), 0));
        let connect = || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.bind(&source.into()).unwrap();
            socket.connect(&self.addresses[node][client.denial as usize].into()).ok()?;
            Some(TcpStream::from(socket))
        };
        let stream = wait_until("the listener is bound", TIMEOUT, connect).0;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Connection(BufReader::new(stream))
    }
}

impl Client {
    fn request(&self) -> String {
        let path = if self.denial == Denial::AdminToken { "/api/v1/tokens" } else { "/" };
        self.message(&format!("GET {path}"), "Sec-Fetch-Mode: cors")
    }

    fn sign_out_request(&self) -> String {
        self.message("POST /.tidegate/oidc/sign-out", "Sec-Fetch-Site: same-origin")
    }

    fn message(&self, line: &str, header: &str) -> String {
        format!("{line} HTTP/1.1\r\nHost: localhost\r\n{}\r\n{header}\r\n\r\n", self.header)
    }
}

impl Connection {
    fn request(&mut self, client: &Client) -> Option<u16> {
        self.send(&client.request());
        self.status()
    }

    /// If the node has closed the connection, [`Connection::status`] reports that.
    fn send(&mut self, request: &str) {
        let _ = self.0.get_ref().write_all(request.as_bytes());
    }

    fn status(&mut self) -> Option<u16> {
        Response::read(&mut self.0).ok().map(|response| response.status)
    }
}

/// Runs a command in the node's directory, and returns its standard output.
#[track_caller]
fn cli(node: &UpgradableNode, arguments: &str) -> String {
    let mut command = Command::new(binary());
    command.args(arguments.split(' ')).current_dir(node.path(""));
    run(command.env("TIDEGATE_ADMIN", format!("http://{}", node.admin)), TIMEOUT)
}

fn pid(node: &UpgradableNode) -> u32 {
    wait_until("the node responds", TIMEOUT, || node.api_view("status")["pid"].as_u64()).0 as u32
}
