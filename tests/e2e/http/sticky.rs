//! Runs the manual's sticky session example on three nodes, using curl with cookie jars.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use tempfile::TempDir;
use tidegate::cli::keys;

use super::CURL;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::{binary, run, turn, until};
use crate::pages::example_with;
use crate::ports::free_port_at;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

struct Shop {
    nodes: Vec<Node>,
    backends: Vec<Backend>,
    port: u16,
    /// Holds the cookie jars and the cluster keys.
    directory: TempDir,
}

impl Shop {
    fn start() -> Shop {
        let directory = tempfile::tempdir().unwrap();
        let keys = directory.path().join("cluster.keys");
        keys::generate(&keys).unwrap();
        let backends: Vec<_> = ["s1", "s2", "s3"].map(Backend::http).into();
        let ips = [1, 2, 3].map(|last| IpAddr::V4(Ipv4Addr::new(127, 0, 0, last)));
        let [port, gossip] = [(); 2].map(|()| free_port_at(&ips));
        let mut example = example_with(&["sticky:", "10.0.3.1:8081"]);
        for (written, backend) in
            ["10.0.3.1:8081", "10.0.3.2:8081", "10.0.3.3:8081"].iter().zip(&backends)
        {
            assert!(example.contains(written), "{written} is not in the example");
            example = example.replace(written, &backend.address().to_string());
        }
        let peers = ips.map(|ip| format!("\"{}\"", SocketAddr::new(ip, gossip))).join(", ");
        let nodes = NAMES.iter().zip(ips).map(|(name, ip)| {
            let text = example.replace("0.0.0.0:8080", &format!("{ip}:{port}"));
            let own = SocketAddr::new(ip, gossip);
            let cluster = format!(
                "cluster: {{ node_name: {name}, bind_addr: \"{own}\", peers: [{peers}], keys_file: \"{}\" }}\n",
                keys.display()
            );
            Node::launch(Host::here(), name, &(text + &cluster))
        });
        let shop = Shop { nodes: nodes.collect(), backends, port, directory };
        for node in &shop.nodes {
            node.wait_ready();
            until("the nodes are one cluster", SOON, || node.sees_alive(&NAMES).then_some(()));
        }
        shop
    }

    /// The backend that serves the client with this cookie jar at node `at`.
    #[track_caller]
    fn ask(&self, jar: &str, at: usize) -> String {
        let jar = self.directory.path().join(jar).display().to_string();
        let place = format!("shop.test:{}", self.port);
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--max-time", "10", "--cookie", &jar]);
        curl.args(["--cookie-jar", &jar, "--resolve", &format!("{place}:127.0.0.{}", at + 1)]);
        let said = run(curl.arg(format!("http://{place}/cart")), SOON);
        assert!(!said.contains("tg-"), "the backend sees the cookie: {said}");
        let name = said.lines().next().and_then(|line| line.strip_prefix("Reply from upstream "));
        name.unwrap_or_else(|| panic!("{said}")).to_owned()
    }

    /// Asserts that every node routes the client to the backend `name`.
    #[track_caller]
    fn keeps(&self, jar: &str, name: &str) {
        for at in [0, 1, 2, 1] {
            assert_eq!(self.ask(jar, at), name, "{jar} at node {at}");
        }
    }

    fn backend(&mut self, name: &str) -> &mut Backend {
        self.backends.iter_mut().find(|backend| backend.name() == name).unwrap()
    }

    fn command(&self, arguments: &[&str]) {
        let admin = self.nodes[0].admin.to_string();
        run(Command::new(binary()).args(arguments).args(["--admin", &admin]), SOON);
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn a_client_keeps_its_backend_at_all_nodes_over_reloads_rotated_keys_drains_and_deaths() {
    let Some(_turn) = turn(&[CURL]) else { return };
    let mut shop = Shop::start();
    let jars = ["ann", "bob", "cat"];
    let names = jars.map(|jar| shop.ask(jar, 0));
    let mut sorted = names.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, ["s1", "s2", "s3"], "new clients are balanced");
    let [ann, bob, cat] = names;
    jars.iter().zip([&ann, &bob, &cat]).for_each(|(jar, name)| shop.keeps(jar, name));

    // Reverse the backend list, one node at a time.
    let (first, last) =
        (shop.backends[0].address().to_string(), shop.backends[2].address().to_string());
    for node in &mut shop.nodes {
        let digest = |node: &Node| node.view("status")["config"]["digest"].clone();
        let before = digest(node);
        let body =
            node.body().replace(&first, "FIRST").replace(&last, &first).replace("FIRST", &last);
        node.rewrite(&body);
        node.signal(libc::SIGHUP);
        until("it is reloaded", SOON, || (digest(node) != before).then_some(()));
    }
    jars.iter().zip([&ann, &bob, &cat]).for_each(|(jar, name)| shop.keeps(jar, name));

    // A new key encrypts, and the old key still decrypts.
    let keys = shop.directory.path().join("cluster.keys");
    keys::install(&keys, None).unwrap();
    let known = |node: &Node, ids: &[u64]| {
        node.signal(libc::SIGHUP);
        until("it has the keys", SOON, || {
            let keys = node.view("status")["gossip"]["keys"].clone();
            (keys == serde_json::json!(ids)).then_some(())
        });
    };
    shop.nodes.iter().for_each(|node| known(node, &[1, 2]));
    keys::put_first(&keys, 2.try_into().unwrap()).unwrap();
    shop.nodes.iter().for_each(|node| known(node, &[2, 1]));
    jars.iter().zip([&ann, &bob, &cat]).for_each(|(jar, name)| shop.keeps(jar, name));

    let draining = shop.backend(&ann).address().to_string();
    shop.command(&["drain", &draining]);
    until("nobody new comes to it", SOON, || {
        let new = (0..6).map(|at| shop.ask(&format!("new-{at}"), at % 3)).collect::<Vec<_>>();
        (0..6).for_each(|at| {
            fs::remove_file(shop.directory.path().join(format!("new-{at}"))).unwrap()
        });
        (!new.contains(&ann)).then_some(())
    });
    shop.keeps("ann", &ann);
    shop.command(&["drain", &draining, "--cut"]);
    until("its clients have left", SOON, || (shop.ask("ann", 2) != ann).then_some(()));
    shop.command(&["undrain", &draining]);

    shop.backend(&bob).kill();
    let moved = shop.ask("bob", 1);
    assert_ne!(moved, bob);
    shop.keeps("bob", &moved);
    shop.keeps("cat", &cat);
    shop.backend(&bob).restart();
    shop.keeps("bob", &moved);
    assert!(
        fs::read_to_string(shop.directory.path().join("bob"))
            .unwrap()
            .contains("#HttpOnly_shop.test")
    );
}
