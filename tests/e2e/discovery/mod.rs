//! Service discovery with real servers. Each test has its own network namespace.

mod consul;
mod kubernetes;
mod rollout;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, http_get};
use crate::harness::server::{Server, temp_dir};
use crate::harness::{Requirement, paced, run, wait_until};

const TIMEOUT: Duration = Duration::from_secs(180);
const CURL: Requirement = Requirement::Tool("curl", "curl");
const IP: Requirement = Requirement::Tool("ip", "iproute2");
const LISTEN: &str = "127.0.0.1:8001";

/// A shell command that runs in `dir`, without the user's settings.
fn shell(dir: &Path, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", dir);
    command.args(["-ec", script]).current_dir(dir);
    command
}

fn start_server(dir: &Path, port: u16, command: &str) -> Server {
    Server::launch(
        shell(dir, &format!("exec {command}")),
        ([127, 0, 0, 1], port).into(),
        temp_dir(),
    )
}

fn retry(dir: &Path, script: &str) {
    run(&mut shell(dir, &format!("until {script}; do sleep 0.2; done")), TIMEOUT);
}

/// Serves port 80 on all of 192.0.2.0/24, because Kubernetes rejects loopback endpoints.
fn start_backend(dir: &Path) -> Backend {
    run(&mut shell(dir, "ip address add 192.0.2.1/24 dev lo"), TIMEOUT);
    Backend::start(Host::local(), ([0, 0, 0, 0], 80).into(), "app", &["--http"])
}

fn config(discovery: &str, backend: &str) -> String {
    format!(
        "workers: 1\ndiscovery: {{ {discovery} }}\n\
         rules: [{{ listen: '{LISTEN}', protocol: http, backends: [{{ {backend} }}] }}]\n"
    )
}

/// Waits until the node serves requests with exactly these backends, given by last octet and state.
#[track_caller]
fn wait_for_backends(node: &Node, expected: &[(u8, &str)]) {
    let poll = || {
        let view = node.api_view("backends");
        let backends = view["backends"].as_array()?;
        let is_listed = |(octet, state): &(u8, &str)| {
            let address = format!("192.0.2.{octet}:80");
            backends.iter().any(|each| each["address"] == address && each["state"] == *state)
        };
        (backends.len() == expected.len() && expected.iter().all(is_listed)).then_some(())?;
        http_get(LISTEN.parse().unwrap(), "/").filter(|(status, _)| *status == 200)
    };
    wait_until(&format!("the backends are {expected:?}"), TIMEOUT, paced(poll));
}

/// Calls `action` repeatedly until the service's problem contains `text`.
#[track_caller]
fn wait_for_problem(node: &Node, text: &str, mut action: impl FnMut()) {
    let poll = || {
        action();
        let view = node.api_view("backends");
        view["services"][0]["problem"].as_str()?.find(text)
    };
    wait_until(text, TIMEOUT, paced(poll));
}
