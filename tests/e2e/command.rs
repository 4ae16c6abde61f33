//! Command-line behavior: exit codes, errors and views.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::{Command, Output};

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{self, Node};
use crate::harness::terminal::Terminal;
use crate::harness::{
    Requirement, acquire_permit, binary, free_port, repo_root, run, try_run, wait_until,
};

fn run_tidegate(arguments: &[&str]) -> Output {
    try_run(Command::new(binary()).args(arguments), node::DEFAULT_TIMEOUT)
        .unwrap_or_else(|| panic!("tidegate {arguments:?} timed out"))
}

fn combined_output(output: &Output) -> String {
    let combined = [&output.stdout[..], &output.stderr[..]].concat();
    String::from_utf8_lossy(&combined).into_owned()
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn invalid_config_exits_1_and_reports_each_error_with_its_line() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bad.yaml");
    let text = "rules:\n\
                \x20 - name: web\n\
                \x20   listen: \"0.0.0.0:99999\"\n\
                \x20   backends: []\n\
                \x20   balanse: random\n\
                \x20   connect_timeout: fast\n";
    fs::write(&file, text).unwrap();
    let file = file.to_str().unwrap();
    for command in ["check", "run"] {
        let output = run_tidegate(&[command, "--config", file]);
        let printed = combined_output(&output);
        assert_eq!(output.status.code(), Some(1), "{printed}");
        for expected in
            ["bad.yaml:3", "bad.yaml:4", "bad.yaml:5", "bad.yaml:6", "balanse", "balance", "fast"]
        {
            assert!(printed.contains(expected), "{command}: no {expected} in:\n{printed}");
        }
    }
    let output = run_tidegate(&["check", "--config", "/nowhere/lb.yaml"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(combined_output(&output).contains("/nowhere/lb.yaml"));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn malformed_config_does_not_panic() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("lb.yaml");
    let texts: [&[u8]; 10] = [
        b"",
        b"\0\x01\x02",
        b"\xff\xfe\xff",
        b"rules",
        b"rules: {",
        b"rules: [[[[[[[[",
        b"rules: &a [*a]",
        b"- a\n- b\n",
        b"rules:\n\t- name: web\n",
        b"rules: [{ name: web, listen: \"0.0.0.0:80\", backends: [\"x:1\"], tls: { enabled: true } }]",
    ];
    for text in texts {
        fs::write(&file, text).unwrap();
        let output = run_tidegate(&["check", "--config", file.to_str().unwrap()]);
        let printed = combined_output(&output);
        assert_eq!(output.status.code(), Some(1), "{}: {printed}", String::from_utf8_lossy(text));
        assert!(printed.contains("lb.yaml") && !printed.contains("panicked"), "{printed}");
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn valid_config_exits_0_and_usage_error_exits_2() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    // This directory stands in for the volume with the secrets of the Compose cluster.
    let dir = tempfile::tempdir().unwrap();
    let generate = ["keys", "generate", "--with-token", "admin.token"];
    run(Command::new(binary()).args(generate).current_dir(&dir), node::DEFAULT_TIMEOUT);
    for name in ["node1", "node2", "node3", "single"] {
        let example = repo_root().join(format!("cluster-configs/{name}.yaml"));
        let file = dir.path().join("lb.yaml");
        fs::write(&file, fs::read_to_string(example).unwrap().replace("/run/secrets/", ""))
            .unwrap();
        let output = run_tidegate(&["check", "--config", file.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(0), "{name}: {}", combined_output(&output));
    }
    for invalid_args in [&["fly"][..], &["run", "--no-such"], &["members", "--format", "poem"]] {
        assert_eq!(run_tidegate(invalid_args).status.code(), Some(2), "{invalid_args:?}");
    }
    assert!(combined_output(&run_tidegate(&["--version"])).starts_with("tidegate "));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn commands_query_a_running_node() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::http("b");
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let (web, gossip) = (SocketAddr::new(ip, free_port(ip)), SocketAddr::new(ip, free_port(ip)));
    let config = format!(
        "rules:\n  - name: web\n    listen: \"{web}\"\n    backends: [\"{}\"]\n    rate_limit: {{ requests_per_second: 50 }}\n\
         cluster: {{ enabled: true, bind_addr: \"{gossip}\", node_name: only }}\n",
        backend.address()
    );
    let mut node = Node::start(Host::local(), "only", &config);
    let admin = format!("http://{}", node.admin);
    for (view, expected) in
        [("members", "only"), ("backends", "web"), ("limits", "web"), ("status", "only")]
    {
        let table = run_tidegate(&[view, "--admin", &admin]);
        assert_eq!(table.status.code(), Some(0), "{view}: {}", combined_output(&table));
        assert!(combined_output(&table).contains(expected), "{view}:\n{}", combined_output(&table));
        let json = run_tidegate(&[view, "--admin", &admin, "--format", "json"]);
        let value: serde_json::Value = serde_json::from_slice(&json.stdout).expect("JSON");
        assert!(value.is_object(), "{view}: {value}");
    }
    assert_eq!(run_tidegate(&["health", "--admin", &admin]).status.code(), Some(0));
    node.kill();
    let output = run_tidegate(&["health", "--admin", &admin]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        combined_output(&output).contains(&node.admin.to_string()),
        "{}",
        combined_output(&output)
    );
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn port_in_use_fails_startup_and_logs_the_address() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let web = occupied.local_addr().unwrap();
    let config =
        format!("rules: [{{ name: web, listen: \"{web}\", backends: [\"127.0.0.1:1\"] }}]\n");
    let mut node = Node::launch(Host::local(), "n", &config);
    let (status, _) = node.wait_exit(node::DEFAULT_TIMEOUT);
    assert_eq!(status.code(), Some(1));
    assert!(node.log().contains(&web.to_string()), "{}", node.log());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn dumb_terminal_gets_no_escape_sequences() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap().to_string();
    let mut bench = Command::new("env");
    bench.arg("TERM=dumb").arg(binary());
    bench.args(["bench", "connect", &address, "--duration", "300ms", "--connections", "1"]);
    let terminal = Terminal::start(&mut bench, 80, 24);
    let mut output = String::new();
    wait_until("the report is printed", node::DEFAULT_TIMEOUT, || {
        output += &terminal.take_output();
        output.contains("max").then_some(())
    });
    assert!(!output.contains('\x1b'), "{output:?}");
}

#[test]
#[ignore = "needs make: run with cargo test --test e2e -- --ignored"]
fn make_help_lists_every_target() {
    let Some(_permit) = acquire_permit(&[Requirement::Tool("make", "make")]) else { return };
    let text = fs::read_to_string(repo_root().join("Makefile")).unwrap();
    let targets = text.lines().find_map(|line| line.strip_prefix(".PHONY: ")).unwrap();
    let help = run(Command::new("make").arg("--directory").arg(repo_root()), node::DEFAULT_TIMEOUT);
    for target in targets.split_whitespace() {
        assert!(help.contains(&format!("  make {target} ")), "{target}\n{help}");
    }
}
