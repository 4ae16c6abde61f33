//! nginx uses a cluster as its rate limiter, with the configurations from the manual.

use std::net::SocketAddr;
use std::process::Command;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::{NGINX, Server, free_loopback_addr};
use crate::harness::{Requirement, acquire_permit, repo_root, run, wait_until};
use crate::pages::{example_with, fenced_blocks, substitute};

/// Starts two nodes that listen on `listen` and allow each client four requests.
fn start_cluster(listen: [SocketAddr; 2]) -> [Node; 2] {
    let gossip = [free_loopback_addr(), free_loopback_addr()];
    let names = ["n1", "n2"];
    let nodes = [0, 1].map(|i| {
        let rules = substitute(
            &example_with(&["name: limiter"]),
            &[
                ("0.0.0.0:8090", listen[i].to_string()),
                ("10.0.2.0/24", "127.0.0.1/32".to_owned()),
                ("limit: 100, window: 1m", "limit: 4, window: 1d".to_owned()),
            ],
        );
        let (name, bind, peer) = (names[i], gossip[i], gossip[1 - i]);
        let cluster = format!(
            "cluster: {{ node_name: {name}, bind_addr: \"{bind}\", peers: [\"{peer}\"] }}\n"
        );
        Node::start(Host::local(), name, &(rules + &cluster))
    });
    wait_until("the nodes form a cluster", DEFAULT_TIMEOUT, || {
        nodes.iter().all(|node| node.sees_alive(&names)).then_some(())
    });
    nodes
}

fn start_nginx(front: SocketAddr, listen: [SocketAddr; 2], backend: String) -> Server {
    let examples =
        fenced_blocks(&repo_root().join("docs/reference/rate-limit-service.md"), "nginx");
    let servers = substitute(
        &examples[0].2,
        &[
            ("listen 80", format!("listen {front}")),
            ("10.0.0.1:8090", listen[0].to_string()),
            ("10.0.0.2:8090", listen[1].to_string()),
            ("10.0.1.1:8081", backend),
        ],
    );
    Server::nginx(front, &format!("http {{\n{servers}}}"))
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn nginx_auth_request_enforces_a_cluster_wide_limit() {
    let requirements = [Requirement::Tool("curl", "curl"), NGINX[0], NGINX[1]];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (backend, front) = (Backend::http("app"), free_loopback_addr());
    let listen = [free_loopback_addr(), free_loopback_addr()];
    let mut nodes = start_cluster(listen);
    let _nginx = start_nginx(front, listen, backend.address().to_string());
    let curl = |client: &str, arguments: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--include", "--interface", client]).args(arguments);
        run(curl.arg(format!("http://{front}/")), DEFAULT_TIMEOUT)
    };
    let status = |client: &str, arguments: &[&str]| curl(client, arguments)[9..12].to_owned();

    // nginx alternates between the nodes. A client cannot choose its own address.
    for arguments in [&[][..], &["--data", "a=1"], &["-H", "X-Forwarded-For: 192.0.2.1"], &[]] {
        assert_eq!(status("127.0.0.2", arguments), "200");
    }
    for arguments in [&[][..], &["--data", "a=1"]] {
        let rejection = curl("127.0.0.2", arguments);
        assert!(rejection.starts_with("HTTP/1.1 429"), "{rejection}");
        assert!(rejection.contains("\r\nRetry-After: "), "{rejection}");
    }
    assert_eq!(status("127.0.0.3", &[]), "200");
    assert_eq!(status("127.0.0.2", &["-H", "X-Api-Key: a"]), "200");

    nodes.iter_mut().for_each(Node::kill);
    assert_eq!(status("127.0.0.2", &[]), "200", "nginx must fail open");
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn nginx_forwards_only_the_counted_key() {
    let requirements = [Requirement::Tool("curl", "curl"), NGINX[0], NGINX[1]];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (front, listen) = (free_loopback_addr(), [free_loopback_addr(), free_loopback_addr()]);
    let _nodes = start_cluster(listen);
    // A limiter also serves as the backend, because it returns 400 if it receives two keys.
    let _nginx = start_nginx(front, listen, listen[0].to_string());
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--include", "-H", "X-Api-Key: a", "-H", "X-Api-Key: b"]);
    let response = run(curl.arg(format!("http://{front}/")), DEFAULT_TIMEOUT);
    assert!(response.starts_with("HTTP/1.1 204"), "{response}");
}
