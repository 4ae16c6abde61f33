//! Watched files whose writer has not finished.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, http_get};
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, binary, wait_until};

/// A node whose routes `/a` and `/b` admit the networks in the files `a` and `b`.
struct Fixture {
    node: Node,
    web: SocketAddr,
    lists: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let (lists, web) = (tempfile::tempdir().unwrap(), free_loopback_addr());
        let [a, b] = ["a", "b"].map(|name| lists.path().join(name));
        [&a, &b].iter().for_each(|list| fs::write(list, "127.0.0.0/8\n").unwrap());
        let config = format!(
            "networks: {{ a: {{ file: {a:?} }}, b: {{ file: {b:?} }} }}
rules:
  - name: web
    listen: '{web}'
    protocol: http
    routes:
      - {{ match: {{ path: /a }}, access: {{ allow: [a] }}, respond: {{ body: first }} }}
      - {{ match: {{ path: /b }}, access: {{ allow: [b] }}, respond: 200 }}
"
        );
        Fixture { node: Node::start(Host::local(), "n", &config), web, lists }
    }

    /// Restarts the node so that it neither owns the lists nor has `CAP_LEASE`, like a packaged node.
    fn drop_privileges(&mut self) {
        for list in ["a", "b"].map(|name| self.list(name)) {
            fs::set_permissions(&list, Permissions::from_mode(0o644)).unwrap();
            std::os::unix::fs::chown(&list, Some(65534), None).unwrap();
        }
        let mut command = Command::new("setpriv");
        command.args(["--bounding-set", "-lease", "--inh-caps", "-lease"]).arg(binary());
        self.node.relaunch_with(command);
        self.node.wait_ready();
        // A node is ready before it watches its files, but reloads only afterward.
        wait_until("the files are watched", DEFAULT_TIMEOUT, || self.node.cli("reload").ok());
    }

    fn list(&self, name: &str) -> PathBuf {
        self.lists.path().join(name)
    }

    fn get(&self, path: &str) -> (u16, String) {
        http_get(self.web, path).expect("the rule is listening")
    }

    #[track_caller]
    fn wait_status(&self, path: &str, status: u16) {
        wait_until(&format!("{path} returns {status}"), DEFAULT_TIMEOUT, || {
            (self.get(path).0 == status).then_some(())
        });
    }

    /// Waits until `status` explains the delay, while `/a` keeps its first response.
    #[track_caller]
    fn wait_problem(&self, file: &str) {
        wait_until("the open file is reported", DEFAULT_TIMEOUT, || {
            assert_eq!(self.get("/a"), (200, "first".to_owned()));
            let status = self.node.api_view("status").to_string();
            status.contains(&format!("{file} is open for writing")).then_some(())
        });
    }
}

fn open_list_delays_only_itself_and_the_configuration(mut fixture: Fixture) {
    let mut writer = File::create(fixture.list("a")).unwrap();
    writer.write_all(b"192.0.2.0/24\n").unwrap();
    fs::write(fixture.list("b"), "192.0.2.0/24\n").unwrap();
    fixture.wait_status("/b", 403);
    let config = fixture.node.config_text().replace("first", "second");
    fixture.node.replace_config(&config);
    fixture.wait_problem("/a");

    writer.write_all(b"127.0.0.1\n").unwrap();
    drop(writer);
    wait_until("the configuration is loaded", DEFAULT_TIMEOUT, || {
        let (status, body) = fixture.get("/a");
        assert_eq!(status, 200);
        (body == "second").then_some(())
    });
    assert!(!fixture.node.api_view("status").to_string().contains("open for writing"));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn owner_of_the_files_waits_for_their_writer() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    open_list_delays_only_itself_and_the_configuration(Fixture::start());
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn unprivileged_node_waits_for_the_writer() {
    let requirements = [Requirement::Root, Requirement::Tool("setpriv", "util-linux")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let mut fixture = Fixture::start();
    fixture.drop_privileges();
    open_list_delays_only_itself_and_the_configuration(fixture);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn configuration_that_stays_open_is_loaded_only_on_request() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let fixture = Fixture::start();
    let text = fs::read_to_string(fixture.node.config_path()).unwrap();
    let mut writer = File::create(fixture.node.config_path()).unwrap();
    writer.write_all(text.replace("first", "second").as_bytes()).unwrap();
    fixture.wait_problem("lb.yaml");
    fixture.node.cli("reload").unwrap();
    assert_eq!(fixture.get("/a"), (200, "second".to_owned()));
    assert!(!fixture.node.api_view("status").to_string().contains("open for writing"));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn signal_from_log_rotation_does_not_load_an_open_file() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let fixture = Fixture::start();
    let mut writer = File::create(fixture.list("a")).unwrap();
    writer.write_all(b"192.0.2.0/24\n").unwrap();
    fixture.node.signal(libc::SIGHUP);
    fixture.node.wait_for_log("SIGHUP");
    fixture.wait_problem("/a");
    drop(writer);
    fixture.wait_status("/a", 403);
}
