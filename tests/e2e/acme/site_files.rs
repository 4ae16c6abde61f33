//! A site that is one file: `extend`, `from_routes` and `tls.plaintext` together.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::ca::{Ca, CaOptions};
use super::client::Connection;
use super::scenario;
use super::site::{GATEWAY, Site, TIMEOUT, https, ip, served};
use crate::harness::backend::Backend;
use crate::harness::host::Host;

/// The pause between the requests of the established site.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

#[test]
#[ignore = "needs root and Pebble"]
fn applying_a_three_line_file_yields_an_https_site_on_three_nodes() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
        let _backends = [("shop", 81), ("blog", 82)].map(|(name, port)| {
            Backend::start(Host::local(), (GATEWAY, port).into(), name, &["--http"])
        });
        site.start_with_shared_config();
        let dir = site.path("conf.d");
        fs::create_dir(&dir).unwrap();
        let acme = ca.section(&[], ", challenges: [http-01]");
        let web = format!(
            "rules:\n  - name: web\n    listen: \"0.0.0.0:443\"\n    protocol: http\n    tls:\n      \
             {}\n      plaintext: {{ listen: \"0.0.0.0:80\", action: redirect }}\n",
            acme.replace("domains: []", "from_routes: true")
        );
        site.write("conf.d/web.yaml", &web);
        site.run(0, "apply conf.d");
        site.write("conf.d/shop.yaml", &site_file("shop.test", 81));
        site.run(0, "apply conf.d");
        let shop_serial = site.wait_for_certificate(&ca, "shop.test");

        // The sender is dropped when the steps below end, even if they panic.
        let (running, stopped) = mpsc::channel::<()>();
        let open = |index| Connection::open(https(index), "shop.test", &ca.trust).unwrap();
        let (connections, trust) = ([0, 1, 2].map(open), &ca.trust);
        let serial = &shop_serial;
        thread::scope(|scope| {
            let _running = running;
            scope.spawn(move || {
                keep_requesting(connections, &stopped, |index| {
                    let connection = Connection::open(https(index), "shop.test", trust).unwrap();
                    assert_eq!(&connection.certificate().serial, serial);
                });
            });

            // Both the file and its host sort before those of the shop.
            site.write("conf.d/blog.yaml", &site_file("blog.test", 82));
            site.point_dns_at(2);
            site.run(1, "apply conf.d");
            let blog_serial = site.wait_for_certificate(&ca, "blog.test");
            for index in 0..3 {
                let mut connection = Connection::open(https(index), "blog.test", trust).unwrap();
                assert_served_by(&mut connection, "blog");
                let response = get_plaintext(index, "blog.test", "/a?b");
                assert!(response.contains("\r\nlocation: https://blog.test/a?b\r\n"), "{response}");
            }
            let explained = site.run(2, "explain https://blog.test/");
            assert!(explained.contains("blog.test (blog.yaml:3)"), "{explained}");

            fs::remove_file(dir.join("blog.yaml")).unwrap();
            site.run(2, "apply conf.d");
            assert_eq!(served(0, &ca, "blog.test"), None);
            site.run(0, "config rollback");
            assert_eq!(site.wait_for_certificate(&ca, "blog.test"), blog_serial);
        });
        assert_eq!(ca.counts(), [1, 2, 2]);
    });
}

/// The three lines of a site whose backend is on this `port` of the gateway.
fn site_file(host: &str, port: u16) -> String {
    format!(
        "rules:\n  - extend: web\n    \
         routes: [{{ match: {{ host: {host} }}, backends: [\"{GATEWAY}:{port}\"] }}]\n"
    )
}

/// Uses the shop's connection to each node, and calls `check_node` with that node's index. The last
/// round starts after the channel has closed.
fn keep_requesting(
    mut connections: [Connection; 3],
    stopped: &Receiver<()>,
    check_node: impl Fn(usize),
) {
    let mut is_running = true;
    while is_running {
        is_running = stopped.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Timeout);
        for (index, connection) in connections.iter_mut().enumerate() {
            assert_served_by(connection, "shop");
            check_node(index);
        }
    }
}

#[track_caller]
fn assert_served_by(connection: &mut Connection, backend: &str) {
    let (status, body) = connection.get("/").unwrap();
    assert!(status == 200 && body.contains(backend), "{status} {body}");
}

/// Sends a request to port 80 of a node, and returns the response in lowercase.
fn get_plaintext(index: usize, host: &str, target: &str) -> String {
    let mut stream = TcpStream::connect((ip(index), 80)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = format!("GET {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.to_ascii_lowercase()
}
