//! HTTP/3 clients during `tidegate apply`.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::thread;

use super::site::{REQUIREMENTS, Site, failing_rules, rules};
use crate::harness::acquire_permit;
use crate::harness::certs::Certs;
use crate::protocols::http3::{NGTCP2, download, start_response};

#[test]
#[ignore = "needs root and ngtcp2"]
fn download_continues_through_a_rolled_back_change_and_a_committed_change() {
    let Some(_permit) = acquire_permit(&[&REQUIREMENTS[..], &[NGTCP2]].concat()) else { return };
    let (site, certs) = (Site::start(1), Certs::generate());
    let (node, listen) = (&site.nodes[0], SocketAddr::from(([127, 0, 0, 1], 443)));
    let backend = node.host().run_inside(|| TcpListener::bind("127.0.0.1:0").unwrap());
    let (address, certificate) = (backend.local_addr().unwrap(), certs.yaml_pair("server"));
    for (name, port, http3) in [("first", 81, true), ("dead", 82, false), ("next", 82, true)] {
        let rule = format!(
            "  - {{ name: h3, listen: '{listen}', protocol: http, http3: {http3}, \
             tls: {{ {certificate}, handshake_timeout: 60s }}, \
             backends: ['{address}'], health_check: {{ type: none }}, \
             routes: [{{ match: {{ path: /name }}, respond: {{ status: 200, body: {name} }} }}] }}\n"
        );
        let config = if name == "dead" { failing_rules(port, &rule) } else { rules(port, &rule) };
        site.write(&format!("{name}.yaml"), &config);
    }
    let start_download = |path: &'static str| {
        let host = node.host();
        thread::spawn(move || host.run_inside(|| download(listen, path, "")))
    };
    node.run("apply first.yaml").expect(true, &[]);
    let (client, body) = (start_download("file"), vec![1; 200_000]);
    let mut stream = start_response(&backend, body.len());

    node.run("apply dead.yaml").expect(false, &["failed its probation"]);
    site.wait_for_revision(1, "blue");
    assert_eq!(start_download("name").join().unwrap(), b"first");
    node.run("apply next.yaml").expect(true, &[]);
    assert_eq!(start_download("name").join().unwrap(), b"next");
    stream.write_all(&body).unwrap();
    assert_eq!(client.join().unwrap().len(), body.len());
}
