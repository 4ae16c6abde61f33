//! A node whose state directory accepts no writes, and returns no errors either.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use crate::harness::disk::Disk;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, http_get};
use crate::harness::server::temp_dir;
use crate::harness::{acquire_permit, binary, paced, wait_until};
use crate::namespace::isolated;

fn wait_for(description: &str, condition: impl Fn() -> bool) {
    wait_until(description, 3 * DEFAULT_TIMEOUT, paced(|| condition().then_some(())));
}

#[test]
#[ignore = "needs root"]
fn node_applies_changes_reports_the_stall_and_shuts_down() {
    let Some(_permit) = acquire_permit(&Disk::STALLABLE) else { return };
    isolated(|| {
        let dir = temp_dir();
        let disk = Disk::mount_stallable(dir.path().join("state"));
        let (state, web) = (disk.path().display(), SocketAddr::from(([127, 0, 0, 1], 8080)));
        let config = |body: &str| {
            format!(
                "workers: 1\nstate_dir: {state}\nrules:\n  - listen: '{web}'\n    protocol: http\n    \
                 routes: [{{ match: {{ path_prefix: / }}, respond: {{ body: {body} }} }}]\n"
            )
        };
        let mut node = Node::launch(Host::local(), "n", &config("first-body"));
        let mut command = Command::new("sh");
        command.args(["-c", &format!(r#"exec "$0" "$@" --last-good {state}/last-good"#)]);
        command.arg(binary());
        node.relaunch_with(command);
        node.wait_ready();
        let last_good = disk.path().join("last-good/last-good.json");
        let is_saved = |body| fs::read_to_string(&last_good).is_ok_and(|text| text.contains(body));
        let reload = |node: &mut Node, body: &str| {
            node.replace_config(&config(body));
            node.cli("reload").unwrap();
            assert_eq!(http_get(web, "/"), Some((200, body.to_owned())));
        };
        wait_for("the first copy is saved", || is_saved("first-body"));

        let stall = disk.stall();
        reload(&mut node, "second-body");
        reload(&mut node, "third-body");
        node.cli("ban 127.0.0.1 --for 1h").unwrap();
        assert_ne!(http_get(web, "/").map(|(status, _)| status), Some(200));
        node.cli("unban 127.0.0.1").unwrap();
        // The copy must still get the last accepted text.
        node.replace_config("rules: nonsense");
        node.cli("reload").unwrap_err();

        node.wait_for_log("the disk does not respond; changes apply");
        assert!(node.api_view("status")["problems"].to_string().contains("disk_stalled"));
        assert_eq!(node.metric("tidegate_disk_stalled", &[]), Some(1.0));
        let rejection = node.cli("upgrade").unwrap_err();
        assert!(rejection.contains("the disk does not respond"), "{rejection}");

        drop(stall);
        wait_for("the copy catches up", || is_saved("third-body"));
        node.wait_for_log("the disk responds again");

        let stall = disk.stall();
        reload(&mut node, "fourth-body");
        node.signal(libc::SIGTERM);
        wait_for("the node drains", || node.log().contains("drained: all connections finished"));
        drop(stall);
        assert!(node.wait_exit(DEFAULT_TIMEOUT).0.success());
    });
}
