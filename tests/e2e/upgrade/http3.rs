//! HTTP/3 clients during upgrades.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::thread;

use super::{TIMEOUT, UpgradableNode, wait_for_exit};
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, paced, signal, wait_until};
use crate::namespace::isolated;
use crate::observability::dashboard::browser::{Browser, CHROMIUM};
use crate::protocols::http3::{IP, NGTCP2, download, site_config, start_browser, start_response};

/// Larger than the initial congestion window, so that the sender needs acknowledgements.
const PART_SIZE: usize = 200_000;
const NEW_ROUTE: &str =
    "    routes: [{ match: { path: /new }, respond: { status: 200, body: served } }]\n";

#[test]
#[ignore = "needs ngtcp2: run with cargo test --test e2e -- --ignored"]
fn download_continues_through_a_failed_upgrade_and_two_successful_ones() {
    let Some(_permit) = acquire_permit(&[NGTCP2]) else { return };
    let (certs, listen) = (Certs::generate(), free_loopback_addr());
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = backend.local_addr().unwrap();
    let config = site_config(listen, &certs, address) + NEW_ROUTE;
    let mut node = UpgradableNode::start("n", &config);
    let client = thread::spawn(move || download(listen, "file", ""));
    let mut stream = start_response(&backend, 3 * PART_SIZE);
    let parts = [1_u8, 2, 3].map(|byte| vec![byte; PART_SIZE]);

    // The new process fails on an address in use, after it has received the listening sockets.
    node.replace_config(&format!(
        "{config}  - {{ listen: '{address}', backends: ['127.0.0.1:1'] }}\n"
    ));
    assert!(node.command("upgrade").unwrap_err().contains("cannot listen"));
    node.replace_config(&config);
    stream.write_all(&parts[0]).unwrap();
    let mut replaced = Vec::new();
    for part in &parts[1..] {
        replaced.push(node.upgrade());
        assert_eq!(download(listen, "new", ""), b"served");
        stream.write_all(part).unwrap();
    }
    let received = client.join().unwrap();
    assert!(received == parts.concat(), "received {} bytes", received.len());
    replaced.into_iter().for_each(wait_for_exit);
}

#[test]
#[ignore = "release: expensive variant; needs root and ngtcp2"]
fn draining_listener_passes_to_each_new_process() {
    let Some(_permit) = acquire_permit(&[NGTCP2, Requirement::Root, IP]) else { return };
    isolated(|| {
        let (certs, backend) = (Certs::generate(), TcpListener::bind("127.0.0.1:0").unwrap());
        let config =
            |listen| site_config(listen, &certs, backend.local_addr().unwrap()) + NEW_ROUTE;
        let listen = SocketAddr::from(([127, 0, 0, 1], 443));
        let mut node = UpgradableNode::start("n", &config(listen));
        let client = thread::spawn(move || download(listen, "file", ""));
        let mut stream = start_response(&backend, PART_SIZE);

        // The kernel prefers the draining socket to its wildcard replacement.
        node.replace_config(&config(SocketAddr::from(([0, 0, 0, 0], 443))));
        let first = node.upgrade();
        assert_eq!(download(listen, "new", ""), b"served");

        node.replace_config(&config(listen));
        node.command("reload").unwrap();
        assert_eq!(download(listen, "new", ""), b"served");

        // The process that removes the listener exits before the download ends.
        node.replace_config(&config(SocketAddr::from(([127, 0, 0, 1], 444))));
        node.command("reload").unwrap();
        wait_for_exit(node.upgrade());
        let udp_rule =
            format!("{{ listen: '{listen}', protocol: udp, backends: ['127.0.0.1:1'] }}");
        node.replace_config(&format!("workers: 4\nrules: [{udp_rule}]\n"));
        assert!(node.command("reload").unwrap_err().contains("HTTP/3 still uses this port"));
        stream.write_all(&vec![1; PART_SIZE]).unwrap();
        assert_eq!(client.join().unwrap().len(), PART_SIZE);
        wait_for_exit(first);
        wait_until("the port is released", TIMEOUT, || UdpSocket::bind(listen).ok());
    });
}

#[test]
#[ignore = "needs ngtcp2: run with cargo test --test e2e -- --ignored"]
fn old_process_releases_the_port_when_its_successor_crashes() {
    let Some(_permit) = acquire_permit(&[NGTCP2]) else { return };
    let (certs, listen) = (Certs::generate(), free_loopback_addr());
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = site_config(listen, &certs, backend.local_addr().unwrap());
    let node = UpgradableNode::start("n", &(config + "shutdown_timeout: 10m\n"));
    // Without a notification, the client would wait for longer than the test does.
    let client = thread::spawn(move || download(listen, "file", "--timeout=600s"));
    let _stream = start_response(&backend, PART_SIZE);
    node.upgrade();
    signal(node.pid(), libc::SIGKILL);
    wait_until("the port is released", TIMEOUT, || UdpSocket::bind(listen).ok());
    assert!(client.join().unwrap().is_empty());
}

#[test]
#[ignore = "release: expensive variant; needs root and Chromium"]
fn chromium_switches_through_alt_svc_and_keeps_loading_pages() {
    let others = [Requirement::Root, IP, Requirement::Tool("openssl", "openssl")];
    let Some(_permit) = acquire_permit(&[&CHROMIUM[..], &others].concat()) else { return };
    // Chromium closes its QUIC connections whenever an address in its network namespace changes.
    isolated(|| {
        let (certs, backend) = (Certs::generate(), Backend::http("b"));
        let config = site_config(([127, 0, 0, 1], 443).into(), &certs, backend.address());
        let (node, browser) = (UpgradableNode::start("n", &config), start_browser(&certs));
        let wait_for_http3 = || {
            let is_http3 = || (load_page(&browser) == "h3").then_some(());
            wait_until("Chromium uses HTTP/3", TIMEOUT, paced(is_http3));
        };
        assert_eq!(load_page(&browser), "h2");
        wait_for_http3();
        thread::scope(|scope| {
            let upgrade = scope.spawn(|| node.upgrade());
            while !upgrade.is_finished() {
                load_page(&browser);
            }
        });
        wait_until(
            "the new process has an HTTP/3 connection",
            TIMEOUT,
            paced(|| {
                load_page(&browser);
                node.api_view("rules")["rules"][0]["http3"].as_u64().filter(|count| *count > 0)
            }),
        );
        wait_for_http3();
    });
}

/// Returns the protocol that the browser used. A page that does not load fails the test.
fn load_page(browser: &Browser) -> String {
    browser.navigate("https://localhost/");
    let entry = browser.run_script("return performance.getEntriesByType('navigation')[0].toJSON()");
    assert_eq!(entry["responseStatus"], 200, "{entry}");
    entry["nextHopProtocol"].as_str().unwrap().to_owned()
}
