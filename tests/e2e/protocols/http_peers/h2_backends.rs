//! Runs the manual's example of HTTP/2 backends against HAProxy.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{HAPROXY, Server, free_loopback_addr};
use crate::harness::{Requirement, acquire_permit, free_port};
use crate::pages::{example_with, substitute};

#[test]
#[ignore = "needs haproxy: run with cargo test --test e2e -- --ignored"]
fn example_uses_http2_to_backends() {
    let requirements =
        [Requirement::Tool("curl", "curl"), Requirement::Tool("openssl", "openssl"), HAPROXY];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let certs = Certs::generate();
    let (plain, secure) = (free_loopback_addr(), free_loopback_addr());
    // HAProxy reports the HTTP version of the request.
    let sections = format!(
        "frontend f\n  mode http\n  bind {plain} proto h2\n  bind {secure} ssl crt {} alpn h2,http/1.1\n  \
         http-request return status 200 content-type text/plain lf-string \"%HV %HPO;\"\n",
        certs.write_bundle("server"),
    );
    let _haproxy = Server::haproxy(plain, &sections);
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let listen = SocketAddr::new(ip, free_port(ip));
    let replacements = [
        ("0.0.0.0:8080", listen.to_string()),
        ("\"10.0.1.1:8081\", \"10.0.1.2:8081\"", format!("\"{plain}\"")),
        ("./certs/ca.crt", certs.path("ca.crt")),
        ("site.internal:8443", format!("localhost:{}", secure.port())),
    ];
    let example = substitute(&example_with(&["backend_protocol: auto"]), &replacements);
    let _node = Node::start(Host::local(), "n", &example);
    let url = |path: &str| format!("http://{listen}{path}");
    let output = crate::protocols::tls::curl(&[&url("/a"), &url("/site/b"), &url("/a")]);
    assert_eq!(output, "HTTP/2.0 /a;HTTP/2.0 /site/b;HTTP/2.0 /a;");
}
