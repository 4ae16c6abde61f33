//! Follows docs/billing.md from no keys to a month's total. Only the ports differ.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tidegate::base::time::{rfc3339, unix_ms};

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, binary, repo_root, run, wait_until};
use crate::pages::fenced_blocks;

const TOOLS: [Requirement; 2] = [Requirement::Tool("curl", "curl"), Requirement::Tool("jq", "jq")];

#[test]
#[ignore = "needs curl and jq"]
fn monthly_totals_match_the_counts_of_the_clients() {
    let Some(_permit) = acquire_permit(&TOOLS) else { return };
    wait_until("the month does not end within two minutes", Duration::from_secs(180), || {
        (rfc3339(unix_ms())[..7] == rfc3339(unix_ms() + 120_000)[..7]).then_some(())
    });
    let (backend, web) = (Backend::http("b1"), free_loopback_addr().to_string());
    let block = |language: &str, index: usize| {
        let (_, _, text) =
            fenced_blocks(&repo_root().join("docs/billing.md"), language).remove(index);
        text.replace("127.0.0.1:8080", &web)
            .replace("127.0.0.1:8081", &backend.address().to_string())
    };
    let [create_keys, request, total] = [0, 1, 2].map(|index| block("sh", index));

    // This only creates the directory, because the node cannot start without its keys.
    let mut node = Node::launch(Host::local(), "n", &block("yaml", 0));
    node.kill();
    symlink(binary(), node.config_path().with_file_name("tidegate")).unwrap();
    shell(&node, &create_keys);
    node.relaunch();
    node.wait_ready();

    assert!(shell(&node, &request).contains(";r=999999;"));
    let documented: Value = serde_json::from_str(&block("json", 0)).unwrap();
    assert_eq!(totals(&node, &total, 1), documented);

    // Neither an abandoned request nor a truncated line is billed.
    shell(&node, "jq -c '.status = 499' access.log > access.log.1");
    shell(&node, "cut -c 1-20 access.log >> access.log.1");
    shell(&node, "gzip < access.log > access.log.2.gz; : > access.log; echo invented > nobody.key");
    for (customer, sent, admitted) in [("acme", 110, 110), ("globex", 110, 100), ("nobody", 3, 0)] {
        // curl sends one request for each number of the range.
        let requests = format!("{}'?[1-{sent}]'", request.trim().replace("acme", customer));
        assert_eq!(shell(&node, &requests).matches("HTTP/1.1 200").count(), admitted, "{customer}");
    }
    let expected = json!({ "acme": { "pro": 111 }, "globex": { "free": 100 } });
    assert_eq!(totals(&node, &total, 223), expected);
    assert_eq!(node.metric("tidegate_access_log_dropped_total", &[]), Some(0.0));
}

/// Runs `command` once the current log has `lines` lines, and parses its output.
fn totals(node: &Node, command: &str, lines: usize) -> Value {
    wait_until("all requests are logged", DEFAULT_TIMEOUT, || {
        (shell(node, "wc -l < access.log").trim() == lines.to_string()).then_some(())
    });
    serde_json::from_str(&shell(node, command)).unwrap()
}

/// Runs `commands` in the node's directory, and returns their output.
fn shell(node: &Node, commands: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("PATH=$PWD:$PATH\n{commands}")]);
    run(shell.current_dir(node.config_path().parent().unwrap()), DEFAULT_TIMEOUT)
}
