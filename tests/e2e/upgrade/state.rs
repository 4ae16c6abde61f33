//! The state of a standalone node carries over to the new process.

use super::{HttpConnection, UpgradableNode, get};
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::load::send_request;
use crate::harness::openssl::run_handshake;
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, binary};

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn old_and_new_processes_share_one_quota() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (backend, web) = (Backend::http("b"), free_loopback_addr());
    let config = format!(
        "rules: [{{ listen: '{web}', protocol: http, backends: ['{}'], rate_limit: {{ limit: 10, window: 1d }} }}]",
        backend.address()
    );
    let node = UpgradableNode::start("n", &config);
    let mut held = [(); 4].map(|()| HttpConnection::open(web).unwrap());
    held.iter_mut().for_each(|connection| assert_eq!(connection.get("/").unwrap().status, 200));
    node.upgrade();
    assert_eq!([get(web, "/"), held[0].get("/").unwrap().status], [200; 2]);
    node.upgrade();
    assert_eq!([get(web, "/"), held[1].get("/").unwrap().status], [200; 2]);
    assert_eq!([get(web, "/"), held[2].get("/").unwrap().status], [200; 2]);
    assert_eq!([get(web, "/"), held[3].get("/").unwrap().status], [429; 2]);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn bans_drains_and_added_backends_carry_over() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let ([configured, added], web) =
        (["configured", "added"].map(Backend::echo), free_loopback_addr());
    let config = format!("rules: [{{ listen: '{web}', backends: ['{}'] }}]", configured.address());
    let node = UpgradableNode::start("n", &config);
    node.command(&format!("backend add {}", added.address())).unwrap();
    node.command(&format!("drain {} --force", configured.address())).unwrap();
    node.upgrade();
    for _ in 0..4 {
        assert_eq!(EchoConnection::open(web).unwrap().backend, "added");
    }
    node.command("ban 127.0.0.1 --for 1h").unwrap();
    node.upgrade();
    assert!(EchoConnection::open(web).is_err());
    node.command("unban 127.0.0.1").unwrap();
    assert!(EchoConnection::open(web).is_ok());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn overrides_are_saved_after_a_failed_and_a_successful_upgrade() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (backend, web) = (Backend::echo("b"), free_loopback_addr());
    let rule = format!("{{ listen: '{web}', backends: ['{}'] }}", backend.address());
    let mut node = UpgradableNode::start("n", &format!("state_dir: state\nrules: [{rule}]"));
    node.install_script("exit 1");
    node.command("upgrade").unwrap_err();
    assert_eq!(node.command("ban 192.0.2.1").unwrap(), "192.0.2.1 is banned permanently\n");
    node.install(&binary());
    // This connection keeps the old process running.
    let _held = EchoConnection::open(web).unwrap();
    node.upgrade();
    assert_eq!(node.command("ban 192.0.2.2").unwrap(), "192.0.2.2 is banned permanently\n");
    node.crash_and_restart();
    assert_eq!(node.status()["bans"], 2);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn tls_sessions_resume_in_the_new_process() {
    let Some(_permit) = acquire_permit(&[Requirement::Tool("openssl", "openssl")]) else { return };
    let (certs, backend, web) = (Certs::generate(), Backend::http("b"), free_loopback_addr());
    let config = format!(
        "rules: [{{ listen: '{web}', backends: ['{}'], tls: {{ {} }} }}]",
        backend.address(),
        certs.yaml_pair("server")
    );
    let node = UpgradableNode::start("n", &config);
    let session = certs.path("session");
    assert!(!run_handshake(&certs, web, &["-sess_out", &session]).is_resumed());
    node.upgrade();
    assert!(run_handshake(&certs, web, &["-sess_in", &session]).is_resumed());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn metrics_of_idle_routes_and_backends_carry_over() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (backend, web) = (Backend::http("b"), free_loopback_addr());
    let config = format!(
        "rules: [{{ listen: '{web}', protocol: http, routes: [{{ match: {{ path: /a }}, backends: ['{}'] }}] }}]",
        backend.address()
    );
    let node = UpgradableNode::start("n", &config);
    assert_eq!([get(web, "/a"), get(web, "/b")], [200, 404]);
    for _ in 0..2 {
        node.upgrade();
        node.wait_for_old_processes(&[]);
    }
    let names = ["requests_total", "route_seconds_count", "backend_seconds_count"];
    for (name, value) in names.into_iter().zip([2.0, 2.0, 1.0]) {
        node.wait_for_metric(&format!("tidegate_{name}"), &[], value);
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn one_result_changes_backend_health_only_if_the_check_has_changed() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (backend, mut checked) = (Backend::http("b"), Backend::http("checked"));
    let (web, address, port) = (free_loopback_addr(), backend.address(), checked.address().port());
    let config = format!(
        "rules: [{{ listen: '{web}', protocol: http, backends: ['{address}'], health_check: \
             {{ type: http, path: /a, port: {port}, interval: 10m, timeout: 30s, rise: 5, fall: 5 }} }}]"
    );
    let node = UpgradableNode::start("n", &config);
    checked.kill();
    node.upgrade();
    assert_eq!(get(web, "/"), 200);
    // The file changes during the upgrade, so that the old process cannot reload it first.
    node.install_script(&format!(
        "sed -i 's|path: /a|path: /b|' lb.yaml; exec {:?} \"$@\"",
        binary()
    ));
    node.upgrade();
    assert_eq!(get(web, "/"), 503);
    checked.restart();
    node.upgrade();
    assert_eq!(get(web, "/"), 503);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn overrides_follow_backends_that_an_upgrade_moves() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let [configured, added] = ["configured", "added"].map(Backend::echo);
    for (before, after) in [(0, 1), (1, 0)] {
        let (web, list) = (free_loopback_addr(), format!("backends: ['{}']", configured.address()));
        let configs = [list.as_str(), "upstream: app"].map(|keys| {
            format!("upstreams: [{{ name: app, {list} }}]\nrules: [{{ listen: '{web}', {keys} }}]")
        });
        let mut node = UpgradableNode::start("n", &configs[before]);
        node.command(&format!("backend add {}", added.address())).unwrap();
        node.command(&format!("drain {} --force", configured.address())).unwrap();
        node.rewrite_config(&configs[after]);
        node.upgrade();
        for _ in 0..4 {
            assert_eq!(EchoConnection::open(web).unwrap().backend, "added");
        }
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn upgrade_cannot_restart_a_stopped_canary() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (backends, web) = (["stable", "canary"].map(Backend::http), free_loopback_addr());
    let [stable, canary] = backends.each_ref().map(|b| format!("backends: ['{}']", b.address()));
    let config = |keys: &str| {
        format!(
            "upstreams: [{{ name: next, {canary} }}]\nrules: [{{ name: web, listen: '{web}', \
             protocol: http, routes: [{{ name: x, groups: [{{ {stable} }}, {{ {keys} }}] }}] }}]"
        )
    };
    let mut node = UpgradableNode::start("n", &config(&canary));
    node.command("split web/x 1=1 2=0").unwrap();
    node.upgrade();
    node.rewrite_config(&config("upstream: next"));
    let error = node.command("upgrade").unwrap_err();
    assert!(error.contains("would end its split"), "{error}");

    node.rewrite_config(&config(&canary).replace("name: x", "name: y"));
    node.upgrade();
    for _ in 0..10 {
        assert_eq!(send_request(web, "/").as_deref(), Ok("stable"));
    }
    node.rewrite_config(&config("upstream: next, weight: 0"));
    node.upgrade();
}
