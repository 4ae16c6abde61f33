//! The listener of `tls.plaintext` during upgrades and a shutdown.

use std::net::TcpStream;
use std::thread;

use super::{HttpConnection, UpgradableNode, get, wait_for_exit};
use crate::harness::certs::Certs;
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, signal};

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn plaintext_port_passes_between_processes_and_rules_without_a_failed_request() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (certs, https, http) = (Certs::generate(), free_loopback_addr(), free_loopback_addr());
    let site = |plaintext: &str| {
        format!(
            "rules:\n  - {{ name: web, listen: '{https}', protocol: http, \
             routes: [{{ respond: 200 }}], tls: {{ {}, {plaintext} }} }}\n",
            certs.yaml_pair("server")
        )
    };
    let merged = site(&format!("plaintext: {{ listen: '{http}' }}"));
    let separate = format!(
        "{}  - {{ name: old, listen: '{http}', protocol: http, \
         routes: [{{ redirect: 'https://{{host}}/' }}] }}\n",
        site("")
    );
    let mut node = UpgradableNode::start("n", &separate);
    for config in [&merged, &merged, &separate, &merged] {
        node.replace_config(config);
        let previous = thread::scope(|scope| {
            let upgrade = scope.spawn(|| node.upgrade());
            while !upgrade.is_finished() {
                assert_eq!(get(http, "/"), 308);
            }
            upgrade.join().unwrap()
        });
        wait_for_exit(previous);
    }

    let mut idle = HttpConnection::open(http).unwrap();
    assert_eq!(idle.get("/").unwrap().status, 308);
    let pid = node.pid();
    signal(pid, libc::SIGTERM);
    wait_for_exit(pid);
    assert!(idle.get("/").is_err() && TcpStream::connect(http).is_err());
}
