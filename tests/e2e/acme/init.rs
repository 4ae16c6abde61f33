//! The site that `tidegate init --domain` writes.

use std::net::Ipv6Addr;
use std::process::Command;

use super::ca::{Ca, CaOptions};
use super::client::Connection;
use super::scenario;
use super::site::{Site, TIMEOUT};
use crate::harness::node::Node;
use crate::harness::{Requirement, binary, run};

#[test]
#[ignore = "needs root and Pebble"]
fn generated_site_serves_ipv4_and_ipv6_clients() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let mut init = Command::new(binary());
        init.args(["init", "-", "--domain", "a.test", "--acme-directory", &ca.directory()]);
        let roots = site.write("roots.pem", &ca.roots_pem);
        let config = run(&mut init, TIMEOUT)
            .replace("        domains:", &format!("        ca: {roots:?}\n        domains:"));
        site.nodes.push(Node::launch(site.host(0), "lb1", &config));
        site.wait_for_certificate(&ca, "a.test");
        let over_ipv6 = || Connection::open((Ipv6Addr::LOCALHOST, 443).into(), "a.test", &ca.trust);
        assert_eq!(site.host(0).run_inside(over_ipv6).unwrap().get("/").unwrap().0, 200);
    });
}

/// A kernel that was booted with `ipv6.disable=1` rejects IPv6 sockets with this error.
#[test]
#[ignore = "release: expensive variant; needs root, Pebble and strace"]
fn generated_site_listens_on_ipv4_if_the_kernel_has_no_ipv6() {
    scenario(&[Requirement::Tool("strace", "strace")], || {
        let mut init = Command::new("strace");
        init.args(["--trace=socket", "--inject=socket:error=EAFNOSUPPORT"]).arg(binary());
        let config = run(init.args(["init", "-", "--domain", "a.test"]), TIMEOUT);
        assert!(
            config.contains("\"0.0.0.0:443\"") && config.contains("\"0.0.0.0:80\""),
            "{config}"
        );
    });
}
