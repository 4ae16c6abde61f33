//! Follows docs/billing.md from no keys to a month's total. Only the ports differ.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tidegate_base::common::time::{rfc3339, unix_ms};

use crate::harness::backend::Backend;
use crate::harness::node::{DEFAULT_TIMEOUT, http_get};
use crate::harness::server::{Server, free_loopback_addr, temp_dir};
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
    let admin = free_loopback_addr();
    let block = |language: &str, index: usize| {
        let (_, _, text) =
            fenced_blocks(&repo_root().join("docs/billing.md"), language).remove(index);
        text.replace("127.0.0.1:8080", &web)
            .replace("127.0.0.1:9900", &admin.to_string())
            .replace("127.0.0.1:8081", &backend.address().to_string())
    };
    let [admin_token, signup_token, sign_up, request, change_plan, list, revoke, total] =
        std::array::from_fn(|index| block("sh", index));

    let home = temp_dir();
    let dir = home.path().to_owned();
    shell(&dir, &admin_token);
    fs::write(dir.join("lb.yaml"), block("yaml", 0)).unwrap();
    let mut command = Command::new(binary());
    command.args(["run", "--config"]).arg(dir.join("lb.yaml"));
    let _node = Server::launch(command, admin, home);
    wait_until("the node is ready", DEFAULT_TIMEOUT, || {
        http_get(admin, "/readyz").filter(|(status, _)| *status == 200)
    });

    for commands in [&signup_token, &sign_up, &sign_up.replace("acme", "globex")] {
        shell(&dir, commands);
    }
    assert!(shell(&dir, &request).contains(";r=99;"));
    let documented: Value = serde_json::from_str(&block("json", 0)).unwrap();
    assert_eq!(totals(&dir, &total, 1), documented);

    shell(&dir, &change_plan);
    let listed: Value = serde_json::from_str(&shell(&dir, &list)).unwrap();
    assert_eq!(listed["usage"]["acme"][0]["remaining"], 999_999, "{listed}");

    // Neither an abandoned request nor a truncated line is billed.
    shell(&dir, "jq -c '.status = 499' access.log > access.log.1");
    shell(&dir, "cut -c 1-20 access.log >> access.log.1");
    shell(&dir, "gzip < access.log > access.log.2.gz; : > access.log; echo invented > nobody.key");
    for (customer, sent, admitted) in [("acme", 110, 110), ("globex", 110, 100), ("nobody", 3, 0)] {
        // curl sends one request for each number of the range.
        let requests = format!("{}'?[1-{sent}]'", request.trim().replace("acme", customer));
        assert_eq!(shell(&dir, &requests).matches("HTTP/1.1 200").count(), admitted, "{customer}");
    }
    let expected = json!({ "acme": { "free": 1, "pro": 110 }, "globex": { "free": 100 } });
    assert_eq!(totals(&dir, &total, 223), expected);

    shell(&dir, &revoke);
    assert!(shell(&dir, &request).starts_with("HTTP/1.1 401"));
}

/// Runs `command` once the current log has `lines` lines, and parses its output.
fn totals(dir: &Path, command: &str, lines: usize) -> Value {
    wait_until("all requests are logged", DEFAULT_TIMEOUT, || {
        (shell(dir, "wc -l < access.log").trim() == lines.to_string()).then_some(())
    });
    serde_json::from_str(&shell(dir, command)).unwrap()
}

/// Runs `commands` in the node's directory, and returns their output.
fn shell(dir: &Path, commands: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-ec", commands]);
    run(shell.current_dir(dir), DEFAULT_TIMEOUT)
}
