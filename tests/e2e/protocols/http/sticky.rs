//! Runs the manual's sticky session example on three nodes, using curl with cookie jars.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use tempfile::TempDir;
use tidegate_cli::setup::keys;

use super::CURL;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, binary, run, wait_until};
use crate::pages::{example_with, substitute};
use crate::ports::free_port_on_all;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

struct Shop {
    nodes: Vec<Node>,
    backends: Vec<Backend>,
    port: u16,
    /// Holds the cookie jars and the cluster keys.
    directory: TempDir,
}

impl Shop {
    /// Starts three backends and a three-node cluster that runs the manual's sticky session example.
    fn start() -> Shop {
        let directory = tempfile::tempdir().unwrap();
        let keys = directory.path().join("cluster.keys");
        keys::generate(&keys).unwrap();
        let backends: Vec<_> = ["s1", "s2", "s3"].map(Backend::http).into();
        let ips = [1, 2, 3].map(|last| IpAddr::V4(Ipv4Addr::new(127, 0, 0, last)));
        let [port, gossip] = [(); 2].map(|()| free_port_on_all(&ips));
        let replacements = [
            ("10.0.3.1:8081", backends[0].address().to_string()),
            ("10.0.3.2:8081", backends[1].address().to_string()),
            ("10.0.3.3:8081", backends[2].address().to_string()),
        ];
        let example = substitute(&example_with(&["sticky:", "10.0.3.1:8081"]), &replacements);
        let peers = ips.map(|ip| format!("\"{}\"", SocketAddr::new(ip, gossip))).join(", ");
        let nodes = NAMES.iter().zip(ips).map(|(name, ip)| {
            let text = example.replace("0.0.0.0:8080", &format!("{ip}:{port}"));
            let local = SocketAddr::new(ip, gossip);
            let cluster = format!(
                "cluster: {{ node_name: {name}, bind_addr: \"{local}\", peers: [{peers}], keys_file: \"{}\" }}\n",
                keys.display()
            );
            Node::launch(Host::local(), name, &(text + &cluster))
        });
        let shop = Shop { nodes: nodes.collect(), backends, port, directory };
        for node in &shop.nodes {
            node.wait_ready();
            wait_until("the nodes are one cluster", DEFAULT_TIMEOUT, || {
                node.sees_alive(&NAMES).then_some(())
            });
        }
        shop
    }

    /// Sends a request with this cookie jar to a node, and returns the name of the serving backend.
    #[track_caller]
    fn backend_for(&self, jar: &str, node_index: usize) -> String {
        let jar = self.directory.path().join(jar).display().to_string();
        let host_port = format!("shop.test:{}", self.port);
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--max-time", "10", "--cookie", &jar]);
        curl.args([
            "--cookie-jar",
            &jar,
            "--resolve",
            &format!("{host_port}:127.0.0.{}", node_index + 1),
        ]);
        let response = run(curl.arg(format!("http://{host_port}/cart")), DEFAULT_TIMEOUT);
        assert!(!response.contains("tg-"), "the backend sees the cookie: {response}");
        let name =
            response.lines().next().and_then(|line| line.strip_prefix("Reply from upstream "));
        name.unwrap_or_else(|| panic!("{response}")).to_owned()
    }

    /// Asserts that every node routes the client with the cookie jar `jar` to the backend `name`.
    #[track_caller]
    fn assert_sticks_to(&self, jar: &str, name: &str) {
        for node_index in [0, 1, 2, 1] {
            assert_eq!(self.backend_for(jar, node_index), name, "{jar} at node {node_index}");
        }
    }

    fn backend(&mut self, name: &str) -> &mut Backend {
        self.backends.iter_mut().find(|backend| backend.name() == name).unwrap()
    }

    fn run_admin_command(&self, arguments: &[&str]) {
        let admin = self.nodes[0].admin.to_string();
        run(Command::new(binary()).args(arguments).args(["--admin", &admin]), DEFAULT_TIMEOUT);
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn stickiness_survives_reload_key_rotation_drain_and_failure() {
    let Some(_permit) = acquire_permit(&[CURL]) else { return };
    let mut shop = Shop::start();
    let jars = ["ann", "bob", "cat"];
    let names = jars.map(|jar| shop.backend_for(jar, 0));
    let mut sorted = names.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, ["s1", "s2", "s3"], "new clients are balanced");
    let [ann, bob, cat] = names;
    jars.iter().zip([&ann, &bob, &cat]).for_each(|(jar, name)| shop.assert_sticks_to(jar, name));

    // Reverse the backend list, one node at a time.
    let (first, last) =
        (shop.backends[0].address().to_string(), shop.backends[2].address().to_string());
    for node in &mut shop.nodes {
        let digest = |node: &Node| node.api_view("status")["config"]["digest"].clone();
        let before = digest(node);
        let config = node
            .config_text()
            .replace(&first, "FIRST")
            .replace(&last, &first)
            .replace("FIRST", &last);
        node.rewrite_config(&config);
        node.signal(libc::SIGHUP);
        wait_until("the node has reloaded", DEFAULT_TIMEOUT, || {
            (digest(node) != before).then_some(())
        });
    }
    jars.iter().zip([&ann, &bob, &cat]).for_each(|(jar, name)| shop.assert_sticks_to(jar, name));

    // A new key encrypts, and the old key still decrypts.
    let keys = shop.directory.path().join("cluster.keys");
    keys::install(&keys, None).unwrap();
    let reload_keys = |node: &Node, ids: &[u64]| {
        node.signal(libc::SIGHUP);
        wait_until("the node has loaded the keys", DEFAULT_TIMEOUT, || {
            let keys = node.api_view("status")["gossip"]["keys"].clone();
            (keys == serde_json::json!(ids)).then_some(())
        });
    };
    shop.nodes.iter().for_each(|node| reload_keys(node, &[1, 2]));
    keys::make_primary(&keys, 2.try_into().unwrap()).unwrap();
    shop.nodes.iter().for_each(|node| reload_keys(node, &[2, 1]));
    jars.iter().zip([&ann, &bob, &cat]).for_each(|(jar, name)| shop.assert_sticks_to(jar, name));

    let draining = shop.backend(&ann).address().to_string();
    shop.run_admin_command(&["drain", &draining]);
    wait_until("new clients avoid the draining backend", DEFAULT_TIMEOUT, || {
        let new_client_backends = (0..6)
            .map(|index| shop.backend_for(&format!("new-{index}"), index % 3))
            .collect::<Vec<_>>();
        (0..6).for_each(|index| {
            fs::remove_file(shop.directory.path().join(format!("new-{index}"))).unwrap()
        });
        (!new_client_backends.contains(&ann)).then_some(())
    });
    shop.assert_sticks_to("ann", &ann);
    shop.run_admin_command(&["drain", &draining, "--cut"]);
    wait_until("sticky clients leave the drained backend", DEFAULT_TIMEOUT, || {
        (shop.backend_for("ann", 2) != ann).then_some(())
    });
    shop.run_admin_command(&["undrain", &draining]);
    for node in &shop.nodes {
        wait_until("the undrain reaches the node", DEFAULT_TIMEOUT, || {
            let view = node.api_view("backends");
            view["backends"]
                .as_array()?
                .iter()
                .all(|backend| backend["state"] != "drain")
                .then_some(())
        });
    }

    shop.backend(&bob).kill();
    let fallback = shop.backend_for("bob", 1);
    assert_ne!(fallback, bob);
    shop.assert_sticks_to("bob", &fallback);
    shop.assert_sticks_to("cat", &cat);
    shop.backend(&bob).restart();
    shop.assert_sticks_to("bob", &fallback);
    assert!(
        fs::read_to_string(shop.directory.path().join("bob"))
            .unwrap()
            .contains("#HttpOnly_shop.test")
    );
}

#[test]
#[ignore = "needs faketime"]
fn drain_releases_clients_an_hour_after_its_start_on_all_nodes_despite_a_restart() {
    let Some(_permit) = acquire_permit(&[CURL, Requirement::Tool("faketime", "faketime")]) else {
        return;
    };
    let mut shop = Shop::start();
    let directory = shop.directory.path().to_owned();
    let set_clock = |minutes: u32| {
        fs::write(directory.join("clock.new"), format!("+{minutes}m")).unwrap();
        fs::rename(directory.join("clock.new"), directory.join("clock")).unwrap();
    };
    let library = run(
        Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]),
        DEFAULT_TIMEOUT,
    );
    let restart = |node: &mut Node| {
        // `TIDEGATE_BIN` may be a static binary, which cannot load the library.
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.env("LD_PRELOAD", library.trim());
        command.env("FAKETIME_TIMESTAMP_FILE", directory.join("clock"));
        command.env("FAKETIME_NO_CACHE", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        node.relaunch_with(command);
        node.wait_ready();
        wait_until("the node has joined", DEFAULT_TIMEOUT, || {
            node.sees_alive(&NAMES).then_some(())
        });
    };
    let wait_for_drain = |node: &Node| {
        wait_until("the node has the drain", DEFAULT_TIMEOUT, || {
            let view = node.api_view("backends");
            view["backends"].as_array()?.iter().any(|row| row["state"] == "drain").then_some(())
        });
    };
    set_clock(0);
    shop.nodes.iter_mut().for_each(&restart);
    let home = shop.backend_for("ann", 0);

    // The client has been idle for two hours when the drain starts.
    set_clock(120);
    let address = shop.backend(&home).address().to_string();
    shop.run_admin_command(&["drain", &address]);
    shop.nodes.iter().for_each(wait_for_drain);
    shop.assert_sticks_to("ann", &home);

    set_clock(170);
    restart(&mut shop.nodes[1]);
    wait_for_drain(&shop.nodes[1]);
    shop.assert_sticks_to("ann", &home);

    set_clock(181);
    for index in 0..NAMES.len() {
        fs::copy(directory.join("ann"), directory.join("copy")).unwrap();
        let new_home = shop.backend_for("copy", index);
        assert_ne!(new_home, home, "node {index}");
        shop.assert_sticks_to("copy", &new_home);
    }
}
