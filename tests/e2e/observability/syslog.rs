//! The access log's syslog output and its `only` filter.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use serde_json::Value;

use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, http_get};
use crate::harness::server::{Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{Requirement, acquire_permit, wait_until};

#[test]
#[ignore = "needs rsyslog: run with cargo test --test e2e -- --ignored"]
fn rsyslog_parses_the_selected_lines_before_and_after_its_restart() {
    let Some(_permit) = acquire_permit(&[Requirement::Tool("rsyslogd", "rsyslog")]) else { return };
    let (address, directory) = (free_loopback_addr(), temp_dir());
    let socket = path_string(&directory.path().join("socket"));
    for (output, slower_than, expected) in [
        (format!("syslog://{address}"), "1h", vec![404]),
        (format!("syslog://localhost:{}", address.port()), "1h", vec![404]),
        (format!("syslog:{socket}"), "0s", vec![200, 404]),
    ] {
        let only = format!("{{ status: 400-599, slower_than: {slower_than} }}");
        let (_node, site) = start_node(&format!("{{ output: '{output}', only: {only} }}"));
        for _ in 0..2 {
            let server = start_rsyslog(address, &socket);
            http_get(site, "/ok").unwrap();
            http_get(site, "/missing").unwrap();
            let (statuses, _) = wait_until("rsyslog has the last line", DEFAULT_TIMEOUT, || {
                Some(logged_statuses(&server)).filter(|statuses| statuses.contains(&404))
            });
            assert_eq!(statuses, expected, "{output}");
        }
    }
}

#[test]
fn absent_or_stalled_receiver_loses_lines_but_no_requests() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let directory = temp_dir();
    let path = path_string(directory.path());
    let _never_read = UnixDatagram::bind(format!("{path}/stalled")).unwrap();
    for address in
        [format!("{path}/stalled"), format!("{path}/absent"), format!("//{}", free_loopback_addr())]
    {
        let (node, site) = start_node(&format!("'syslog:{address}'"));
        wait_until("lines are dropped", DEFAULT_TIMEOUT, || {
            for _ in 0..50 {
                assert_eq!(http_get(site, "/ok").unwrap().0, 200);
            }
            node.metric("tidegate_access_log_dropped_total", &[]).filter(|count| *count > 0.0)
        });
        node.wait_for_log("cannot send the access log to syslog");
    }
}

fn start_node(access_log: &str) -> (Node, SocketAddr) {
    let site = free_loopback_addr();
    let routes = "[{ match: { path: /ok }, respond: 200 }, { respond: 404 }]";
    let config = format!(
        "workers: 1\naccess_log: {access_log}\nrules: [{{ listen: '{site}', protocol: http, routes: {routes} }}]\n"
    );
    (Node::start(Host::local(), "n", &config), site)
}

/// Starts rsyslog on a UDP `address` and a Unix `socket`. It does not open the host's log socket.
fn start_rsyslog(address: SocketAddr, socket: &str) -> Server {
    let directory = temp_dir();
    let (port, path) = (address.port(), path_string(directory.path()));
    let config = format!(
        r#"global(net.enableDNS="off")
module(load="imuxsock" SysSock.Use="off")
module(load="imudp")
template(name="line" type="string" string="%pri-text% %programname% %msg%\n")
input(type="imuxsock" Socket="{socket}")
input(type="imudp" address="127.0.0.1" port="{port}")
action(type="omfile" file="{path}/log" template="line")
"#
    );
    let config_path = directory.path().join("rsyslog.conf");
    fs::write(&config_path, config).unwrap();
    let mut command = Command::new("rsyslogd");
    command.args(["-n", "-iNONE", "-f"]).arg(config_path);
    // Otherwise rsyslog sends its own messages to the host's log.
    command.env("RSYSLOG_DFLT_LOG_INTERNAL", "1");
    let server = Server::launch_udp(command, address, directory);
    let is_open = || UnixDatagram::unbound().unwrap().connect(socket).ok();
    wait_until("rsyslog has opened its socket", DEFAULT_TIMEOUT, is_open);
    server
}

fn logged_statuses(server: &Server) -> Vec<u64> {
    let output = server.output();
    let messages = output.lines().filter_map(|line| line.strip_prefix("local7.info tidegate "));
    messages
        .filter_map(|json| serde_json::from_str::<Value>(json).ok()?["status"].as_u64())
        .collect()
}
