//! Runs `tidegate demo`, and runs every command that it prints in a shell.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::CURL;
use crate::harness::{acquire_permit, binary, run};

/// The demo, killed on drop.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn every_command_printed_by_the_demo_works() {
    let Some(_permit) = acquire_permit(&[CURL]) else { return };
    let mut child = Command::new(binary())
        .args(["demo", "--all"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the demo starts");
    let guide = BufReader::new(child.stdout.take().unwrap());
    let _demo = Demo(child);
    let mut commands = Vec::new();
    for line in guide.lines().map(Result::unwrap) {
        let Some(command) = line.strip_prefix("    ") else { continue };
        assert!(!command.starts_with("http://") || command.contains("/#sign-in="), "{command}");
        // Skip the dashboard URL and the command that needs a terminal.
        if !command.starts_with("http://") && !command.contains(" top ") {
            commands.push(command.to_owned());
        }
        // This is the last command. The demo itself keeps running.
        if command.ends_with("/metrics") {
            break;
        }
    }

    let mut transcript = String::new();
    for command in &commands {
        let output = run(Command::new("sh").args(["-c", command]), Duration::from_secs(60));
        transcript += &format!("$ {command}\n{output}\n");
    }
    for expected in [
        "refused by 127.0.0.",
        "Reply from upstream backend1\nGET /apiA/users HTTP/1.1\n",
        "\nGET /users HTTP/1.1\n",
        "200 200 ",
        " 429 ",
        "; fwd=uri-miss",
        "; hit; ttl=",
        "your request: 200 in ",
        "on node n1\nrule cached, route pages: stored\n",
        "\nrouted/a ",
        "\nrouted/b ",
        ") is drained in upstream:app, routed/b",
        "\ntidegate_build_info",
    ] {
        assert!(transcript.contains(expected), "no {expected:?} in:\n{transcript}");
    }
    // No command uses this rule, so its requests are the demo's sample traffic.
    let has_sample_traffic = transcript.lines().any(|line| {
        line.starts_with("tidegate_requests_total{")
            && line.contains("rule=\"sample\"")
            && !line.ends_with(" 0")
    });
    assert!(has_sample_traffic, "{transcript}");
}
