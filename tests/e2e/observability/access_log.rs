//! The access log, as an analyzer for Apache and nginx logs reads it, and on a full disk.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, http_get};
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, binary, free_port, run, wait_until};

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn goaccess_parses_http_and_tcp_entries() {
    let requirements =
        [Requirement::Tool("curl", "curl"), Requirement::Tool("goaccess", "goaccess")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let backend = Backend::http("b");
    let [tcp, http] = [(); 2].map(|()| {
        SocketAddr::new(Ipv4Addr::LOCALHOST.into(), free_port(IpAddr::from([127, 0, 0, 1])))
    });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("access.log");
    let rules = format!(
        "access_log: {{ output: \"{}\", format: combined }}
rules:
  - {{ name: tcp, listen: \"{tcp}\", backends: [\"{at}\"], health_check: {{ type: none }} }}
  - {{ name: http, protocol: http, listen: \"{http}\", backends: [\"{at}\"], health_check: {{ type: none }} }}
",
        file.display(),
        at = backend.address(),
    );
    let _node = Node::start(Host::local(), "n", &rules);
    let curl = |arguments: &[&str]| {
        run(Command::new("curl").args(["--silent", "--max-time", "10"]).args(arguments), TIMEOUT)
    };
    // The tool rejects a file if it cannot parse the first ten lines.
    for _ in 0..12 {
        curl(&[&format!("http://{tcp}/session")]);
    }
    curl(&["-A", "a \"b\" \\", &format!("http://{http}/status/404?a=\"b")]);
    curl(&["--http1.0", &format!("http://{http}/old")]);
    let line_count = || fs::read_to_string(&file).unwrap_or_default().lines().count();
    wait_until("all 14 entries are logged", DEFAULT_TIMEOUT, || (line_count() == 14).then_some(()));

    let report = dir.path().join("report.json");
    let mut goaccess = Command::new("goaccess");
    goaccess.arg(&file).args([
        "--log-format=COMBINED",
        "--no-strict-status",
        "--no-global-config",
        "-o",
    ]);
    goaccess.arg(&report);
    run(&mut goaccess, TIMEOUT);
    let report: Value = serde_json::from_str(&fs::read_to_string(&report).unwrap()).unwrap();
    let general = &report["general"];
    assert_eq!((&general["valid_requests"], &general["failed_requests"]), (&14.into(), &0.into()));
    let text = report.to_string();
    assert!(text.contains("\"/old\"") && text.contains(&format!("TCP {tcp} -")), "{text}");
}

/// A node that logs to a small file system of its own.
struct SmallDisk {
    node: Node,
    web: SocketAddr,
    /// The file system, as the node's mount namespace has it.
    dir: PathBuf,
    _mount_point: tempfile::TempDir,
}

impl SmallDisk {
    const REQUIREMENTS: [Requirement; 2] =
        [Requirement::Root, Requirement::Tool("unshare", "util-linux")];

    /// Logs request 0, fills the disk, and sends the requests up to 74, of which only a few fit.
    fn fill() -> SmallDisk {
        let (mount_point, web) = (tempfile::tempdir().unwrap(), free_loopback_addr());
        let path = mount_point.path().display();
        let config = format!(
            "access_log: {{ output: '{path}/access.log', format: json }}\n\
             rules: [{{ listen: '{web}', protocol: http, routes: [{{ respond: 200 }}] }}]"
        );
        let mut node = Node::launch(Host::local(), "n", &config);
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "sh",
            "-c",
            r#"mount -t tmpfs -o size=1m tmpfs "$0" && exec "$@""#,
        ]);
        command.arg(mount_point.path()).arg(binary());
        let dir = PathBuf::from(format!("/proc/{}/root{path}", node.relaunch_with(command)));
        node.wait_ready();
        let disk = SmallDisk { node, web, dir, _mount_point: mount_point };
        disk.send(0..1);
        wait_until("a line is logged", DEFAULT_TIMEOUT, || disk.read("access.log").pop());
        fs::write(disk.dir.join("ballast"), vec![0; 2 << 20]).unwrap_err();
        disk.send(1..75);
        disk.node.wait_for_log("cannot write the access log");
        disk
    }

    fn send(&self, numbers: std::ops::Range<usize>) {
        for number in numbers {
            http_get(self.web, &format!("/{number}/{}", "x".repeat(1000))).unwrap();
        }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.join(name)).unwrap_or_default()
    }

    /// Waits for the line of the last request, and returns the access log.
    fn wait_for_last_line(&self) -> String {
        wait_until("the last request is logged", DEFAULT_TIMEOUT, || {
            let text = self.read("access.log");
            (text.contains("/74/") && text.ends_with('\n')).then_some(text)
        });
        assert_eq!(self.node.metric("tidegate_access_log_dropped_total", &[]), Some(0.0));
        self.read("access.log")
    }
}

/// Counts the lines of a log, all of which must be complete.
#[track_caller]
fn count_complete_lines(text: &str) -> usize {
    for line in text.lines() {
        assert!(serde_json::from_str::<Value>(line).is_ok(), "{line}");
    }
    text.lines().count()
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn full_disk_loses_and_truncates_no_line() {
    let Some(_permit) = acquire_permit(&SmallDisk::REQUIREMENTS) else { return };
    let disk = SmallDisk::fill();
    fs::remove_file(disk.dir.join("ballast")).unwrap();
    wait_until("all lines are logged", DEFAULT_TIMEOUT, || {
        (disk.read("access.log").matches('\n').count() == 75).then_some(())
    });
    assert_eq!(count_complete_lines(&disk.wait_for_last_line()), 75);
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn rotation_on_a_full_disk_leaves_complete_lines_in_both_files() {
    let Some(_permit) = acquire_permit(&SmallDisk::REQUIREMENTS) else { return };
    let disk = SmallDisk::fill();
    fs::rename(disk.dir.join("access.log"), disk.dir.join("access.log.1")).unwrap();
    disk.node.signal(libc::SIGUSR1);
    wait_until("the log is reopened", DEFAULT_TIMEOUT, || {
        disk.dir.join("access.log").exists().then_some(())
    });
    fs::remove_file(disk.dir.join("ballast")).unwrap();
    let both = || disk.read("access.log.1") + &disk.read("access.log");
    wait_until("all lines are logged", DEFAULT_TIMEOUT, || {
        (both().matches('\n').count() == 75).then_some(())
    });
    let logs = [disk.wait_for_last_line(), disk.read("access.log.1")];
    assert_eq!(logs.iter().map(|log| count_complete_lines(log)).sum::<usize>(), 75);
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn log_that_is_emptied_on_a_full_disk_starts_with_a_complete_line() {
    let Some(_permit) = acquire_permit(&SmallDisk::REQUIREMENTS) else { return };
    let disk = SmallDisk::fill();
    fs::write(disk.dir.join("access.log"), "").unwrap();
    fs::remove_file(disk.dir.join("ballast")).unwrap();
    assert!(count_complete_lines(&disk.wait_for_last_line()) > 0);
}
