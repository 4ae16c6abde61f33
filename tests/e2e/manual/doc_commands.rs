//! Runs the commands in README.md and the manual in page order, and requires them to succeed. Commands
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
use tidegate_cli::setup::keys;

use crate::harness::backend::Backend;
use crate::harness::namespace::Namespace;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, generated_token};
use crate::harness::server::{path_string, temp_dir};
use crate::harness::{
    Requirement, acquire_permit, binary, load, manual_pages, repo_root, report, try_run_with_stdin,
    wait_until,
};
use crate::pages::fenced_blocks;

const REQUIREMENTS: [Requirement; 4] = [
    Requirement::Root,
    Requirement::Tool("ip", "iproute2"),
    Requirement::Tool("curl", "curl"),
    Requirement::Tool("sysctl", "procps"),
];
const NODES: [&str; 3] = ["lb1", "lb2", "lb3"];
/// Requirements of a block that this test cannot meet.
const SKIPPED_REQUIREMENTS: [&str; 6] = [
    // The service and the CI job of deploying-applications.md. deploying.rs runs these blocks.
    "deploying",
    // The node of billing.md. billing.rs runs these blocks.
    "billing",
    // A certificate from certbot. acme/certbot.rs runs this block.
    "certbot",
    // The installed package, with its unit and user. service.rs runs these blocks.
    "installed",
    // A clone of the repository, and minutes to build it.
    "clone",
    // Three empty hosts and a CA, as in production.md.
    "production",
];

/// The host and everything that runs on it, removed on drop.
struct Site {
    nodes: Vec<Node>,
    _backends: Vec<Backend>,
    namespace: Namespace,
    /// `/etc/tidegate`.
    etc: TempDir,
    /// `/var/lib/tidegate`. No node uses it.
    state: TempDir,
    /// The first directory in `PATH`.
    bin: TempDir,
}

impl Site {
    /// Creates a network namespace with the manual's addresses, and starts three backends and a
    /// three-node cluster in it.
    fn start() -> Site {
        let namespace = Namespace::new();
        for last_octet in 1..=3 {
            for net in ["10.0.0", "10.0.1"] {
                namespace.ip(&format!("address add {net}.{last_octet}/32 dev lo"));
            }
        }
        let host = namespace.host();
        let backend = |last_octet: u8| {
            let address = SocketAddr::from(([10, 0, 1, last_octet], 8081));
            Backend::start(host.clone(), address, &format!("app{last_octet}"), &["--http"])
        };
        let backends = (1..=3).map(backend).collect();
        let (etc, bin) = (temp_dir(), temp_dir());
        keys::generate(&etc.path().join("cluster.keys")).unwrap();
        symlink(binary(), bin.path().join("tidegate")).unwrap();
        let node = |(name, last_octet): (&str, u8)| {
            let admin = SocketAddr::from(([127, 0, 0, last_octet], 9900));
            Node::launch_with_admin(
                host.clone(),
                name,
                admin,
                &node_config(name, last_octet, etc.path()),
            )
        };
        let nodes: Vec<Node> = NODES.into_iter().zip(1..).map(node).collect();
        let site = Site { nodes, _backends: backends, namespace, etc, state: temp_dir(), bin };
        for node in &site.nodes {
            node.wait_ready();
        }
        let converged = || site.nodes.iter().all(|node| node.sees_alive(&NODES)).then_some(());
        wait_until("the nodes are one cluster", DEFAULT_TIMEOUT, converged);
        // The manual's curl commands read the admin token from this file.
        let admin = site.nodes[0].admin;
        let token = host.run_inside(|| generated_token(admin)).unwrap();
        std::fs::write(site.etc.path().join("token"), token).unwrap();
        // Some documented commands display traffic, so generate some.
        for port in [8080, 8088] {
            host.run_inside(|| load::send_request(([10, 0, 0, 1], port).into(), "/")).unwrap();
        }
        site
    }

    /// Runs a block in a shell that exits on the first failure.
    fn run_block(&self, block: &str, work_dir: &Path, allowed_codes: &[i32]) -> Result<(), String> {
        let file = path_string(&self.nodes[0].config_path());
        let block = block.replace("/etc/tidegate/lb.yaml", &file);
        let block = block.replace("/etc/tidegate", &path_string(self.etc.path()));
        let block = block.replace("/var/lib/tidegate", &path_string(self.state.path()));
        let path = std::env::var("PATH").unwrap_or_default();
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &block]).current_dir(work_dir);
        shell.env("PATH", format!("{}:{path}", self.bin.path().display()));
        shell.env_remove("TIDEGATE_ADMIN").env_remove("TIDEGATE_TOKEN_FILE");
        let timeout = Duration::from_secs(60);
        let output = self
            .namespace
            .host()
            .run_inside(|| try_run_with_stdin(&mut shell, Stdio::null(), timeout));
        let output = output.ok_or("timed out")?;
        let combined = [output.stdout, output.stderr].concat();
        match output.status.code().is_some_and(|code| allowed_codes.contains(&code)) {
            true => Ok(()),
            false => Err(format!("{}\n{}", output.status, String::from_utf8_lossy(&combined))),
        }
    }
}

/// Returns the configuration of the node at 10.0.0.`last_octet`. `etc` holds the gossip keys.
fn node_config(name: &str, last_octet: u8, etc: &Path) -> String {
    let check = "{ type: http, path: /healthz, interval: 500ms, timeout: 5s, rise: 1 }";
    let backends = r#"["10.0.1.1:8081", "10.0.1.2:8081"]"#;
    format!(
        r#"rules:
  - {{ name: web, listen: ["10.0.0.{last_octet}:8080", "127.0.0.{last_octet}:8080"], backends: {backends}, health_check: {check}, rate_limit: {{ connections_per_second: 300 }} }}
  - {{ name: api, listen: ["10.0.0.{last_octet}:8088", "127.0.0.{last_octet}:8088"], protocol: http, backends: {backends}, health_check: {check} }}
cluster:
  node_name: {name}
  bind_addr: "10.0.0.{last_octet}:9090"
  peers: ["10.0.0.1:9090", "10.0.0.2:9090", "10.0.0.3:9090"]
  state_dir: state
  keys_file: "{}"
"#,
        etc.join("cluster.keys").display()
    )
}

/// The command blocks of a page, each as its line number, annotation and commands.
fn command_blocks(page: &Path) -> Vec<(usize, String, String)> {
    let extract_commands = |(line, annotations, block): (usize, String, String)| {
        let commands = block.lines().filter_map(|line| line.strip_prefix("$ "));
        (line, annotations, commands.map(|command| format!("{command}\n")).collect())
    };
    let mut found = fenced_blocks(page, "sh");
    found.extend(fenced_blocks(page, "console").into_iter().map(extract_commands));
    found.sort();
    found
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn all_documented_commands_succeed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start();
    let mut pages = manual_pages();
    pages.push(repo_root().join("README.md"));
    let (mut count, mut failures) = (0, Vec::new());
    for page in pages {
        let name = page.strip_prefix(repo_root()).unwrap().display();
        // The blocks of a page run in sequence in one directory.
        let work_dir = temp_dir();
        'blocks: for (line, annotations, block) in command_blocks(&page) {
            let mut allowed_codes = vec![0];
            for annotation in annotations.split_whitespace() {
                match annotation.split_once(':') {
                    Some(("elsewhere", requirement))
                        if SKIPPED_REQUIREMENTS.contains(&requirement) =>
                    {
                        continue 'blocks;
                    }
                    Some(("exit", code)) => allowed_codes.push(code.parse().unwrap()),
                    _ => panic!("{name}:{line}: unknown annotation `{annotation}`"),
                }
            }
            count += 1;
            if let Err(error) = site.run_block(&block, work_dir.path(), &allowed_codes) {
                failures.push(format!("{name}:{line}: {error}\n{block}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(count > 30, "only {count} blocks");
    report(&format!("pages: {count} blocks of commands"));
}
