//! An upgrade or a reload during a DNS outage keeps the addresses of backends.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use super::{TIMEOUT, UpgradableNode};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::send_request;
use crate::harness::name_server::start_name_server;
use crate::harness::server::{Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{Requirement, acquire_permit, run, wait_until};
use crate::namespace::isolated;
use crate::protocols::backend_kinds::start_dnsmasq;

#[test]
#[ignore = "needs root and dnsmasq: run with cargo test --test e2e -- --ignored"]
fn host_names_srv_names_and_added_backends_keep_their_addresses() {
    let tools = [Requirement::Tool("dnsmasq", "dnsmasq-base"), Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&[Requirement::Root, tools[0], tools[1]]) else { return };
    isolated(|| {
        let directory = temp_dir();
        let resolv_conf = path_string(&directory.path().join("resolv.conf"));
        fs::write(&resolv_conf, "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n").unwrap();
        run(Command::new("mount").args(["--bind", &resolv_conf, "/etc/resolv.conf"]), TIMEOUT);
        // Each name has its own address. A name loses its address if another name acquires it
        // just before the outage.
        let backend =
            Backend::start(Host::local(), "0.0.0.0:80".parse().unwrap(), "b", &["--http"]);
        let port = backend.address().port();
        let dnsmasq = start_name_server(
            "#",
            &[
                "--host-record=a.app.test,127.0.0.1",
                "--host-record=b.app.test,127.0.0.2",
                "--host-record=c.app.test,127.0.0.3",
                &format!("--srv-host=_web._tcp.app.test,c.app.test,{port},10,1"),
            ],
        );
        let listeners = [(); 3].map(|()| free_loopback_addr());
        let [host, srv, added] = listeners;
        let config = format!(
            "workers: 1
rules:
  - {{ listen: '{host}', protocol: http, backends: ['a.app.test:{port}'] }}
  - {{ listen: '{srv}', protocol: http, backends: [{{ srv: _web._tcp.app.test }}] }}
  - {{ name: added, listen: '{added}', protocol: http, backends: ['127.0.0.1:1'] }}"
        );
        let mut node = UpgradableNode::start("n", &config);
        node.command(&format!("backend add b.app.test:{port} --rule added")).unwrap();
        for listen in listeners {
            wait_until("the name resolves", TIMEOUT, || send_request(listen, "/").ok());
        }

        drop(dnsmasq);
        node.upgrade();
        node.upgrade();
        node.replace_config(&config.replacen("{ listen", "{ name: renamed, listen", 1));
        node.command("reload").unwrap();
        for listen in listeners {
            assert_eq!(send_request(listen, "/").as_deref(), Ok("b"), "{listen}");
        }
    });
}

#[test]
#[ignore = "needs root and dnsmasq: run with cargo test --test e2e -- --ignored"]
fn unresolvable_name_is_applied_with_a_warning_and_reported_as_a_problem() {
    let tools = [Requirement::Tool("dnsmasq", "dnsmasq-base"), Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&[Requirement::Root, tools[0], tools[1]]) else { return };
    isolated(|| {
        let directory = temp_dir();
        let resolv_conf = path_string(&directory.path().join("resolv.conf"));
        fs::write(&resolv_conf, "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n").unwrap();
        run(Command::new("mount").args(["--bind", &resolv_conf, "/etc/resolv.conf"]), TIMEOUT);
        let _dnsmasq = start_dnsmasq(&[]);
        let (backend, listen) = (Backend::http("b"), free_loopback_addr());
        let rule = format!("listen: '{listen}', backends: ['{}']", backend.address());
        let config = format!("workers: 1\nrules: [{{ {rule} }}]");
        let mut node = UpgradableNode::start("n", &config);
        node.replace_config(&config.replace("backends: [", "backends: ['typo.app.test:1', "));
        let output = node.command("reload").unwrap();
        assert!(
            output.contains("warning: backend typo.app.test:1 receives no traffic"),
            "{output}"
        );
        node.wait_for_metric("tidegate_backend_states", &["state=\"down\""], 1.0);
        let status = node.command("status --json").unwrap();
        assert!(status.contains("DNS lookup failed: backend typo.app.test:1"), "{status}");

        node.replace_config(
            &config.replace("backends: [", "backends: [{ srv: _x._tcp.app.test }, "),
        );
        let output = node.command("reload").unwrap();
        assert!(output.contains("_x._tcp.app.test receives no traffic until"), "{output}");
        let output = node.command("upgrade").unwrap();
        assert!(output.contains("warning: DNS lookup failed"), "{output}");
    });
}

#[test]
#[ignore = "needs root and dnsmasq: run with cargo test --test e2e -- --ignored"]
fn address_kept_across_an_upgrade_is_lost_to_a_new_container_but_not_to_a_hosts_entry() {
    let tools = [Requirement::Tool("dnsmasq", "dnsmasq-base"), Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&[Requirement::Root, tools[0], tools[1]]) else { return };
    isolated(|| {
        let directory = temp_dir();
        for (name, text) in [
            ("resolv.conf", "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n"),
            ("hosts", "127.0.0.1 pinned\n"),
        ] {
            let file = path_string(&directory.path().join(name));
            fs::write(&file, text).unwrap();
            run(Command::new("mount").args(["--bind", &file, &format!("/etc/{name}")]), TIMEOUT);
        }
        let (backend, listen) = (Backend::http("b"), free_loopback_addr());
        let port = backend.address().port();
        let config = |names: &[&str]| {
            let route = |name: &&str| {
                format!(
                    "{{ name: {name}, match: {{ path: /{name} }}, backends: ['{name}:{port}'] }}, "
                )
            };
            let routes: String = names.iter().map(route).collect();
            format!(
                "workers: 1
rules:
  - listen: '{listen}'
    protocol: http
    dns_expire_after: 1h
    connect_retry_for: 0
    routes: [{routes}{{ name: shop, backends: ['shop:{port}'] }}]"
            )
        };
        let dnsmasq = start_docker_dns("shop");
        let mut node = UpgradableNode::start("n", &config(&[]));
        node.wait_for_metric("tidegate_rule_backends_usable", &[], 1.0);

        drop(dnsmasq);
        node.upgrade();
        node.replace_config(&config(&["pinned", "late"]));
        node.command("reload").unwrap();
        // This name is pinned only after its first lookup has failed.
        let status = || node.command("status --json").unwrap();
        wait_until("the new name fails", TIMEOUT, || status().contains("`late`").then_some(()));
        fs::write(directory.path().join("hosts"), "127.0.0.1 pinned late\n").unwrap();
        wait_until("the new name resolves", TIMEOUT, || send_request(listen, "/late").ok());
        let dnsmasq = start_docker_dns("office");
        let shows = |text: &str| status().contains(text).then_some(());
        wait_until("the shop is reported as gone", TIMEOUT, || shows("`shop` has no address"));
        assert_eq!(send_request(listen, "/").as_deref(), Ok("b"));

        node.replace_config(&config(&["pinned", "office"]));
        node.command("reload").unwrap();
        wait_until("the shop loses its address", TIMEOUT, || send_request(listen, "/").err());
        let status = node.command("status --json").unwrap();
        assert!(status.contains("127.0.0.1 now belongs to `office`"), "{status}");

        drop(dnsmasq);
        let _dnsmasq = start_docker_dns("shop");
        wait_until("the shop returns", TIMEOUT, || send_request(listen, "/").ok());
    });
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn drain_by_address_on_a_single_node_does_not_follow_the_name() {
    let requirements = [Requirement::Root, Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    isolated(|| {
        let directory = temp_dir();
        let hosts = path_string(&directory.path().join("hosts"));
        fs::write(&hosts, "127.0.1.2 shop\n").unwrap();
        run(Command::new("mount").args(["--bind", &hosts, "/etc/hosts"]), TIMEOUT);
        let (backend, listen) = (Backend::http("b"), free_loopback_addr());
        let port = backend.address().port();
        let rule = format!("listen: '{listen}', backends: ['shop:{port}']");
        let node = UpgradableNode::start("n", &format!("workers: 1\nrules: [{{ {rule} }}]"));
        let drain = || node.command(&format!("drain 127.0.1.2:{port} --force")).ok();
        wait_until("the address is drained", TIMEOUT, drain);

        fs::write(&hosts, "127.0.0.1 shop\n").unwrap();
        wait_until("the new address serves", TIMEOUT, || send_request(listen, "/").ok());
        node.command(&format!("undrain 127.0.1.2:{port}")).unwrap();

        node.command(&format!("drain shop:{port} --force")).unwrap();
        let error = node.command(&format!("undrain 127.0.1.2:{port}")).unwrap_err();
        assert!(error.contains(&format!("these host names are: shop:{port}")), "{error}");
    });
}

#[test]
#[ignore = "needs root and dnsmasq: run with cargo test --test e2e -- --ignored"]
fn container_keeps_its_address_in_an_outage_while_a_pooled_connection_works() {
    let tools = [Requirement::Tool("dnsmasq", "dnsmasq-base"), Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&[Requirement::Root, tools[0], tools[1]]) else { return };
    isolated(|| {
        let directory = temp_dir();
        let resolv_conf = path_string(&directory.path().join("resolv.conf"));
        fs::write(&resolv_conf, "nameserver 127.0.0.1\noptions ndots:0 timeout:1 attempts:1\n")
            .unwrap();
        run(Command::new("mount").args(["--bind", &resolv_conf, "/etc/resolv.conf"]), TIMEOUT);
        let dnsmasq = start_docker_dns("shop");
        let [http1, http2, shop] = [(); 3].map(|()| free_loopback_addr());
        let keys =
            format!("protocol: http, connect_retry_for: 0, backends: ['shop:{}']", shop.port());
        let config = format!(
            "workers: 1
rules:
  - {{ listen: '{http1}', {keys} }}
  - {{ listen: '{http2}', {keys}, http: {{ backend_protocol: h2 }} }}
  - listen: '0.0.0.0:{}'
    protocol: http
    response_headers: {{ set: {{ X-Backend: shop }} }}
    routes: [{{ respond: 200 }}]",
            shop.port()
        );
        let node = UpgradableNode::start("n", &config);
        wait_until("the name resolves", TIMEOUT, || {
            send_request(http1, "/").and(send_request(http2, "/")).ok()
        });
        let serve_for = |seconds| {
            let end = Instant::now() + Duration::from_secs(seconds);
            wait_until("the time is up", TIMEOUT, || {
                for listen in [http1, http2] {
                    send_request(listen, "/").unwrap();
                }
                (Instant::now() > end).then_some(())
            });
        };
        // The next lookup confirms the connections.
        serve_for(3);
        drop(dnsmasq);
        serve_for(7);

        let status = || node.command("status --json").unwrap();
        wait_until("the unused address expires", TIMEOUT, || {
            status().contains("receives no traffic").then_some(())
        });
    });
}

/// Starts a name server that knows only `container`, with Docker's TTL.
fn start_docker_dns(container: &str) -> Server {
    start_name_server("#", &[&format!("--host-record={container},127.0.0.1,600")])
}
