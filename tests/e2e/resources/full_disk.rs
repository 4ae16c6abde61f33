//! A standalone node whose state directory is full.

use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use crate::harness::disk::Disk;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, free_port, paced, wait_until};

/// A node that requires a stored API key.
struct Fixture {
    node: Node,
    web: SocketAddr,
    disk: Disk,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::mount(dir.path());
        let web = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())));
        let config = format!(
            "workers: 1\nstate_dir: {:?}\nrules:\n  - {{ name: web, listen: '{web}', protocol: http, \
             routes: [{{ respond: {{ body: ok }}, auth: {{ api_keys: {{ store: c }} }} }}] }}\n",
            disk.path().join("state")
        );
        Fixture { node: Node::start(Host::local(), "full", &config), web, disk, _dir: dir }
    }

    fn add_key(&self, user: &str) -> Result<String, String> {
        let output = self.node.cli(&format!("api-keys add {user} --store c"))?;
        Ok(output.split_whitespace().find(|word| word.starts_with("tg_")).unwrap().to_owned())
    }

    fn status(&self, key: &str) -> Option<u16> {
        let mut stream = TcpStream::connect(self.web).ok()?;
        stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).ok()?;
        let headers = format!("Host: a\r\nAuthorization: Bearer {key}\r\nConnection: close\r\n");
        stream.write_all(format!("GET / HTTP/1.1\r\n{headers}\r\n").as_bytes()).ok()?;
        io::read_to_string(stream).ok()?.get(9..12)?.parse().ok()
    }

    fn restart(&mut self) {
        self.node.restart();
        self.node.wait_ready();
    }

    /// Frees the disk, and waits until the node has saved everything.
    fn free_disk(&self) {
        let has_problem = || self.node.api_view("status")["problems"].is_array().then_some(());
        wait_until("the node reports a problem", DEFAULT_TIMEOUT, paced(has_problem));
        self.disk.free();
        let is_saved = || {
            let status = self.node.api_view("status");
            (status["ready"] == true && status["problems"].is_null()).then_some(())
        };
        wait_until("the problems end", DEFAULT_TIMEOUT, paced(is_saved));
    }
}

#[test]
#[ignore = "needs root"]
fn node_starts_on_a_full_disk_and_saves_a_revocation_once_there_is_room() {
    let Some(_permit) = acquire_permit(&[Requirement::Root]) else { return };
    let mut fixture = Fixture::start();
    let keys = ["valid", "leaked"].map(|user| fixture.add_key(user).unwrap());
    fixture.node.kill();
    fixture.disk.fill();
    fixture.restart();
    assert_eq!(keys.each_ref().map(|key| fixture.status(key)), [Some(200); 2]);

    // A command that cannot save its change may report a failure, but the change must apply.
    let _ = fixture.node.cli("api-keys revoke leaked --store c");
    assert_eq!(keys.each_ref().map(|key| fixture.status(key)), [Some(200), Some(401)]);
    let _ = fixture.node.cli("ban 127.0.0.1");
    assert_ne!(fixture.status(&keys[0]), Some(200));
    let _ = fixture.node.cli("unban 127.0.0.1");

    fixture.free_disk();
    fixture.restart();
    assert_eq!(keys.each_ref().map(|key| fixture.status(key)), [Some(200), Some(401)]);
}

#[test]
#[ignore = "needs root"]
fn first_key_on_a_full_disk_leaves_no_damaged_file() {
    let Some(_permit) = acquire_permit(&[Requirement::Root]) else { return };
    let mut fixture = Fixture::start();
    fixture.disk.fill();
    let error = fixture.add_key("early").unwrap_err();
    assert!(error.contains("No space left"), "{error}");

    fixture.free_disk();
    let key = fixture.add_key("acme").unwrap();
    fixture.restart();
    assert_eq!(fixture.status(&key), Some(200));
}
