//! The processes of a node share its log outputs, its service manager and its container.

use std::io::{self, Read as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, thread};

use super::{HttpConnection, TIMEOUT, UpgradableNode, get};
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::{Requirement, acquire_permit, binary, repo_root, run, try_run, wait_until};

fn config(web: std::net::SocketAddr) -> String {
    format!(
        "workers: 1\nrules: [{{ listen: '{web}', protocol: http, routes: [{{ respond: 200 }}] }}]"
    )
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn long_log_lines_of_two_processes_do_not_interleave() {
    const REQUESTS: usize = 100;
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (directory, web) = (temp_dir(), free_loopback_addr());
    let pipe = directory.path().join("pipe");
    run(Command::new("mkfifo").arg(&pipe), TIMEOUT);
    let node = UpgradableNode::start("n", &format!("access_log: {pipe:?}\n{}", config(web)));
    let mut reader = fs::File::open(&pipe).unwrap();
    let mut old: Vec<_> = (0..REQUESTS).map(|_| HttpConnection::open(web).unwrap()).collect();
    old.iter_mut().for_each(|connection| _ = connection.get("/").unwrap());
    // This connection keeps the old process alive while its lines are waiting.
    let mut idle = HttpConnection::open(web).unwrap();
    idle.get("/").unwrap();
    node.upgrade();

    // Both processes fill the pipe with lines that exceed PIPE_BUF.
    let path = format!("/{}", "x".repeat(6000));
    for connection in &mut old {
        assert_eq!((connection.get(&path).unwrap().status, get(web, &path)), (200, 200));
    }
    let log = Mutex::new(Vec::new());
    thread::scope(|scope| {
        let _node = node;
        scope.spawn(|| -> io::Result<()> {
            let mut buffer = [0; 4096];
            while let length @ 1.. = reader.read(&mut buffer)? {
                log.lock().unwrap().extend_from_slice(&buffer[..length]);
                thread::sleep(Duration::from_micros(200));
            }
            Ok(())
        });
        wait_until("all lines have arrived", TIMEOUT, || {
            let lines = log.lock().unwrap().iter().filter(|byte| **byte == b'\n').count();
            (lines > 3 * REQUESTS).then_some(())
        });
    });
    let log = String::from_utf8(log.into_inner().unwrap()).unwrap();
    let is_broken = |line: &&str| serde_json::from_str::<serde_json::Value>(line).is_err();
    assert_eq!(log.lines().filter(is_broken).count(), 0);
    assert!(log.contains(&path));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn every_process_feeds_the_watchdog_before_it_is_replaced() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let web = free_loopback_addr();
    let name = format!("tidegate-watchdog-{web}");
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let node = UpgradableNode::start_with("n", &config(web), |binary| {
        let mut command = Command::new(binary);
        command.env("NOTIFY_SOCKET", format!("@{name}")).env("WATCHDOG_USEC", "30000000");
        command
    });
    for _ in 0..3 {
        // The watchdog waits for the same reply from the worker.
        assert_eq!(get(web, "/"), 200);
        node.upgrade();
        let (mut messages, mut buffer) = (String::new(), [0; 4096]);
        while !messages.contains("MAINPID=") {
            let length = socket.recv(&mut buffer).unwrap();
            messages += &String::from_utf8_lossy(&buffer[..length]);
        }
        assert!(messages.contains("WATCHDOG=1"), "{messages}");
    }
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn container_is_upgraded_only_if_its_entry_point_keeps_running() {
    let requirements = [Requirement::Root, Requirement::Tool("unshare", "util-linux")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    for (script, keeps_running) in [
        (r#""$@"; exit"#, false),
        (r#"setsid "$@"; exit"#, false),
        (r#""$@" & while kill -0 $!; do sleep 600; done"#, false),
        (r#"sleep 600 & "$@" & wait $!"#, false),
        (r#"sh -c '"$@"; exit' sh "$@"; exit"#, false),
        (r#""$@" & sleep infinity; exit"#, true),
        (r#"TIDEGATE_ALLOW_UPGRADE=1 "$@" & sleep 600; exit"#, true),
    ] {
        let web = free_loopback_addr();
        let node = UpgradableNode::start_with("n", &config(web), |binary| {
            let mut unshare = Command::new("unshare");
            unshare.args(["--pid", "--kill-child", "--mount-proc", "sh", "-c", script, "sh"]);
            unshare.arg(binary);
            unshare
        });
        match node.command("upgrade") {
            Ok(_) => assert!(keeps_running, "{script}"),
            Err(error) => {
                assert!(!keeps_running && error.contains("container"), "{script}: {error}")
            }
        }
        node.wait_for_old_processes(&[]);
        assert_eq!(get(web, "/"), 200);
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn command_line_status_and_members_report_the_same_build() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let output = run(Command::new(binary()).arg("--version"), TIMEOUT);
    let version = output.trim().strip_prefix("tidegate ").unwrap();
    assert!(version.starts_with(env!("CARGO_PKG_VERSION")), "{version}");
    let mut git = Command::new("git");
    git.current_dir(repo_root()).args(["--git-dir=.git", "rev-parse", "HEAD"]);
    // Another binary may have been built without a repository.
    if std::env::var_os("TIDEGATE_BIN").is_none()
        && try_run(&mut git, TIMEOUT).is_some_and(|output| output.status.success())
    {
        assert!(version.contains('+'), "{version} lacks the commit");
    }

    let cluster = format!("cluster: {{ bind_addr: '{}' }}", free_loopback_addr());
    let node = UpgradableNode::start("n", &format!("{cluster}\n{}", config(free_loopback_addr())));
    assert_eq!(node.status()["version"], version);
    assert_eq!(node.api_view("members")["members"][0]["version"], version);
}
