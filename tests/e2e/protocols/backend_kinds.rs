//! Unix socket backends with gunicorn, and SRV backends with dnsmasq.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::send_request;
use crate::harness::name_server::start_name_server;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::{Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{Requirement, acquire_permit, run, signal, wait_until};
use crate::namespace::isolated;

const WSGI_APP: &str = "def app(environ, start):
    start('200 OK', [('X-Backend', 'gunicorn'), ('Content-Length', '2000000')])
    return [b'x' * 2000000]
";

/// Waits until the node has `total` backends, of which `up` are up.
#[track_caller]
fn wait_for_backends(node: &Node, up: usize, total: usize) {
    wait_until(&format!("{up} of {total} backends are up"), DEFAULT_TIMEOUT, || {
        let view = node.api_view("backends");
        let backends = view["backends"].as_array()?;
        let up_count = backends.iter().filter(|backend| backend["state"] == "up").count();
        ((up_count, backends.len()) == (up, total)).then_some(())
    });
}

/// Starts a gunicorn that listens on the Unix socket `name`.
fn start_gunicorn(name: &str) -> Server {
    // The TCP port only tells the harness that the server has started.
    let (directory, address) = (temp_dir(), free_loopback_addr());
    fs::write(directory.path().join("site_app.py"), WSGI_APP).unwrap();
    let mut command = Command::new("gunicorn");
    command.args(["--bind", name, "--bind", &address.to_string(), "site_app:app"]);
    command.current_dir(directory.path());
    Server::launch(command, address, directory)
}

#[test]
#[ignore = "needs gunicorn: run with cargo test --test e2e -- --ignored"]
fn gunicorn_on_a_unix_socket_serves_http_and_tcp_rules_across_a_restart() {
    let Some(_permit) = acquire_permit(&[Requirement::Tool("gunicorn", "gunicorn")]) else {
        return;
    };
    let directory = temp_dir();
    let path = directory.path().join("app.sock");
    let name = format!("unix:{}", path_string(&path));
    let listeners = [("http", free_loopback_addr()), ("tcp", free_loopback_addr())];
    let rules = listeners.map(|(protocol, listen)| {
        format!(
            "  - {{ listen: \"{listen}\", protocol: {protocol}, backends: [{name}], \
             health_check: {{ type: http, interval: 200ms, timeout: 10s, rise: 1, fall: 1 }} }}\n"
        )
    });
    let node = Node::start(Host::local(), "n", &format!("rules:\n{}", rules.concat()));
    for _ in 0..2 {
        let gunicorn = start_gunicorn(&name);
        wait_for_backends(&node, 2, 2);
        for (_, listen) in listeners {
            assert_eq!(send_request(listen, "/").as_deref(), Ok("gunicorn"));
        }
        signal(gunicorn.pid(), libc::SIGTERM);
        wait_until("gunicorn removes its socket", DEFAULT_TIMEOUT, || {
            (!path.exists()).then_some(())
        });
        wait_for_backends(&node, 0, 2);
    }
    node.wait_for_log(&format!("address={name}"));
}

/// Starts dnsmasq with these records of `_web._tcp.app.test`, given as `target,port,priority,weight`.
/// It includes the address of `a.app.test` in its responses, but not that of the alias `b.app.test`.
pub(crate) fn start_dnsmasq(records: &[String]) -> Server {
    let srv_options: Vec<_> =
        records.iter().map(|record| format!("--srv-host=_web._tcp.app.test,{record}")).collect();
    let mut options = vec!["--host-record=a.app.test,127.0.0.1", "--cname=b.app.test,a.app.test"];
    options.extend(srv_options.iter().map(String::as_str));
    start_name_server("test", &options)
}

/// The number of requests that each backend gets out of 8, such as `a=2 b=6`.
fn shares(listen: SocketAddr) -> String {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..8 {
        *counts.entry(send_request(listen, "/").unwrap()).or_default() += 1;
    }
    counts.iter().map(|(name, count)| format!("{name}={count}")).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs root and dnsmasq: run with cargo test --test e2e -- --ignored"]
fn srv_records_from_dnsmasq_set_ports_weights_and_priorities() {
    let tools = [Requirement::Tool("dnsmasq", "dnsmasq-base"), Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&[Requirement::Root, tools[0], tools[1]]) else { return };
    isolated(|| {
        let directory = temp_dir();
        let resolv_conf = path_string(&directory.path().join("resolv.conf"));
        fs::write(&resolv_conf, "nameserver 127.0.0.1\nsearch app.test\noptions ndots:2\n")
            .unwrap();
        let mut mount = Command::new("mount");
        run(mount.args(["--bind", &resolv_conf, "/etc/resolv.conf"]), DEFAULT_TIMEOUT);

        let [mut a, mut b, c] = ["a", "b", "c"].map(Backend::http);
        let [a_port, b_port, c_port] = [&a, &b, &c].map(|backend| backend.address().port());
        let mut records = vec![
            format!("a.app.test,{a_port},10,1"),
            format!("b.app.test,{b_port},10,3"),
            format!("a.app.test,{c_port},20,0"),
            "missing.app.test,80,5,1".to_owned(),
        ];
        // More records than a UDP response can carry.
        records.extend((100..160).map(|port| format!("a.app.test,{port},30,1")));
        let dnsmasq = start_dnsmasq(&records);
        let listen = free_loopback_addr();
        let config = format!(
            "rules: [{{ listen: \"{listen}\", protocol: http, backends: [{{ srv: _web._tcp }}], \
             health_check: {{ interval: 300ms, timeout: 10s, fall: 1 }} }}]"
        );
        let node = Node::start(Host::local(), "n", &config);
        wait_for_backends(&node, 3, 63);
        assert_eq!(shares(listen), "a=2 b=6");

        drop(dnsmasq);
        wait_until("a lookup fails", DEFAULT_TIMEOUT, || {
            node.log().contains("cannot resolve backend name").then_some(())
        });
        assert_eq!(shares(listen), "a=2 b=6");
        a.kill();
        b.kill();
        wait_for_backends(&node, 1, 63);
        assert_eq!(shares(listen), "c=8");

        let _dnsmasq = start_dnsmasq(&records[2..3]);
        wait_for_backends(&node, 1, 1);
        assert_eq!(shares(listen), "c=8");
    });
}
