//! Runs the commands in README.md and docs/ in page order, and requires them to succeed. Commands
//! are `sh` blocks and the text after `$` in `console` blocks.
//!
//! They run on a host with a small cluster at the documented addresses: three nodes on 10.0.0.1 to
//! 10.0.0.3, and three backends from 10.0.1.1:8081. The `tidegate` command queries the first node,
//! whose configuration is in `/etc/tidegate`. The TCP rule `web` listens on port 8080 and the HTTP
//! rule `api` on 8088, also on 127.0.0.1. A block may have annotations after `sh`, which are not
//! rendered:
//!
//! - `elsewhere:…`: the block is skipped, because it has the named requirement.
//! - `exit:1`: this exit code is also accepted, for commands that report findings.

use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tidegate::cli::keys;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::server::{directory, text};
use crate::harness::{
    Need, binary, load, manual, report, repository, run, try_run_on, turn, until,
};
use crate::pages::blocks;

const NEEDS: [Need; 4] = [
    Need::Root,
    Need::Tool("ip", "iproute2"),
    Need::Tool("curl", "curl"),
    Need::Tool("sysctl", "procps"),
];
const HOST: &str = "tge2e-pages";
const NODES: [&str; 3] = ["lb1", "lb2", "lb3"];
/// Requirements of a block that this test cannot meet.
const ELSEWHERE: [&str; 2] = [
    // The installed package, with its unit and user. service.rs runs these blocks.
    "installed",
    // A clone of the repository, and minutes to build it.
    "clone",
];

/// The host and everything that runs on it, removed on drop.
struct Site {
    nodes: Vec<Node>,
    _backends: Vec<Backend>,
    host: Host,
    /// `/etc/tidegate`.
    etc: TempDir,
    /// The first directory in `PATH`.
    bin: TempDir,
}

impl Site {
    fn start() -> Site {
        // Clean up after a previous run that was killed.
        remove_host();
        ip(&["netns", "add", HOST]);
        ip(&["-n", HOST, "link", "set", "lo", "up"]);
        for last in 1..=3 {
            for net in ["10.0.0", "10.0.1"] {
                ip(&["-n", HOST, "address", "add", &format!("{net}.{last}/32"), "dev", "lo"]);
            }
        }
        let host = Host::netns(format!("/run/netns/{HOST}"));
        let backend = |last: u8| {
            let at = SocketAddr::from(([10, 0, 1, last], 8081));
            Backend::start(host.clone(), at, &format!("app{last}"), &["--http"])
        };
        let backends = (1..=3).map(backend).collect();
        let (etc, bin) = (directory(), directory());
        keys::generate(&etc.path().join("cluster.keys")).unwrap();
        symlink(binary(), bin.path().join("tidegate")).unwrap();
        let node = |(name, last): (&str, u8)| {
            let admin = SocketAddr::from(([127, 0, 0, last], 9900));
            Node::launch_at(host.clone(), name, admin, &configuration(name, last, etc.path()))
        };
        let nodes: Vec<Node> = NODES.into_iter().zip(1..).map(node).collect();
        let site = Site { nodes, _backends: backends, host, etc, bin };
        for node in &site.nodes {
            node.wait_ready();
        }
        let whole = || site.nodes.iter().all(|node| node.sees_alive(&NODES)).then_some(());
        until("the nodes are one cluster", SOON, whole);
        // Some documented commands display traffic, so generate some.
        for port in [8080, 8088] {
            site.host.inside(|| load::ask(([10, 0, 0, 1], port).into(), "/")).unwrap();
        }
        site
    }

    /// Runs a block in a shell that exits on the first failure.
    fn run(&self, block: &str, within: &Path, codes: &[i32]) -> Result<(), String> {
        let file = text(&self.nodes[0].config());
        let block = block.replace("/etc/tidegate/lb.yaml", &file);
        let block = block.replace("/etc/tidegate", &text(self.etc.path()));
        let path = std::env::var("PATH").unwrap_or_default();
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &block]).current_dir(within);
        shell.env("PATH", format!("{}:{path}", self.bin.path().display()));
        shell.env_remove("TIDEGATE_ADMIN").env_remove("TIDEGATE_TOKEN_FILE");
        let limit = Duration::from_secs(60);
        let output = self.host.inside(|| try_run_on(&mut shell, Stdio::null(), limit));
        let output = output.ok_or("it does not end")?;
        let said = [output.stdout, output.stderr].concat();
        match output.status.code().is_some_and(|code| codes.contains(&code)) {
            true => Ok(()),
            false => Err(format!("{}\n{}", output.status, String::from_utf8_lossy(&said))),
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        remove_host();
    }
}

fn configuration(name: &str, last: u8, etc: &Path) -> String {
    let check = "{ type: http, path: /healthz, interval: 500ms, timeout: 300ms, rise: 1 }";
    let backends = r#"["10.0.1.1:8081", "10.0.1.2:8081"]"#;
    format!(
        r#"rules:
  - {{ name: web, listen: ["10.0.0.{last}:8080", "127.0.0.{last}:8080"], backends: {backends}, health_check: {check}, rate_limit: {{ connections_per_second: 300 }} }}
  - {{ name: api, listen: ["10.0.0.{last}:8088", "127.0.0.{last}:8088"], protocol: http, backends: {backends}, health_check: {check} }}
cluster:
  node_name: {name}
  bind_addr: "10.0.0.{last}:9090"
  peers: ["10.0.0.1:9090", "10.0.0.2:9090", "10.0.0.3:9090"]
  keys_file: "{}"
"#,
        etc.join("cluster.keys").display()
    )
}

/// The command blocks of a page, each as its line number, annotation and commands.
fn commands(page: &Path) -> Vec<(usize, String, String)> {
    let typed = |(line, needs, block): (usize, String, String)| {
        let commands = block.lines().filter_map(|line| line.strip_prefix("$ "));
        (line, needs, commands.map(|command| format!("{command}\n")).collect())
    };
    let mut all = blocks(page, "sh");
    all.extend(blocks(page, "console").into_iter().map(typed));
    all.sort();
    all
}

#[track_caller]
fn ip(arguments: &[&str]) {
    run(Command::new("ip").args(arguments), SOON);
}

fn remove_host() {
    let _ = Command::new("ip").args(["netns", "del", HOST]).output();
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn every_command_of_the_pages_does_as_it_is_told() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let site = Site::start();
    let mut pages = manual();
    pages.push(repository().join("README.md"));
    // This page needs several terminals, and is covered by tests/node/tls_modes.rs.
    pages.retain(|page| !page.ends_with("tls.md"));
    let (mut count, mut failed) = (0, Vec::new());
    for page in pages {
        let name = page.file_name().unwrap().to_string_lossy();
        // The blocks of a page run in sequence in one directory.
        let within = directory();
        'blocks: for (line, needs, block) in commands(&page) {
            let mut codes = vec![0];
            for need in needs.split_whitespace() {
                match need.split_once(':') {
                    Some(("elsewhere", place)) if ELSEWHERE.contains(&place) => continue 'blocks,
                    Some(("exit", code)) => codes.push(code.parse().unwrap()),
                    _ => panic!("{name}:{line}: what does it need? `{need}`"),
                }
            }
            count += 1;
            if let Err(fault) = site.run(&block, within.path(), &codes) {
                failed.push(format!("{name}:{line}: {fault}\n{block}"));
            }
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(count > 30, "only {count} blocks");
    report(&format!("pages: {count} blocks of commands"));
}
