//! A stored revision with a route that opens a protected path, which 0.7.0 and earlier accepted.

use std::fs;
use std::net::SocketAddr;

use tidegate_cluster::replication::Digest;

use super::site::{Member, REQUIREMENTS, Site, rules};
use crate::harness::{acquire_permit, load};

const STATED: &str = " access: { allow: [0.0.0.0/0, '::/0'] },";
const ROUTES: &str = "    routes:
      - { match: { path_prefix: /admin }, backends: ['10.0.0.254:82'], access: { allow: [192.0.2.1] } }
      - { match: { path_regex: 'php$' }, backends: ['10.0.0.254:82'] }
";

fn is_served(node: &Member, path: &str) -> bool {
    node.host()
        .run_inside(|| load::send_request(SocketAddr::from(([127, 0, 0, 1], 8080)), path))
        .is_ok()
}

/// Removes the exception from the only revision of a stopped node, because no node would commit that.
fn make_revision_unsafe(node: &Member) {
    let payloads = node.state_path("shared-config/payloads");
    let stored = fs::read_dir(&payloads).unwrap().next().unwrap().unwrap().path();
    let safe = fs::read_to_string(stored).unwrap();
    let edited = safe.replace(STATED, "");
    let [old, new] = [&safe, &edited].map(|payload| Digest::of(payload.as_bytes()));
    fs::write(payloads.join(new.as_str()), &edited).unwrap();
    for name in ["shared-config/history.json", "shared-config/quorum.json"] {
        let text = fs::read_to_string(node.state_path(name)).unwrap();
        fs::write(node.state_path(name), text.replace(old.as_str(), new.as_str())).unwrap();
    }
}

#[test]
#[ignore = "release: needs root; a variant of the integration tests in `run::unsafe_settings`"]
fn unsafe_revision_blocks_an_upgrade_but_boots_with_the_overlap_closed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    let stated = rules(81, ROUTES).replace("'php$' },", &format!("'php$' }},{STATED}"));
    site.write("stated.yaml", &stated);
    let node = &mut site.nodes[0];
    node.run("apply stated.yaml").expect(true, &["revision 1"]);

    node.stop();
    make_revision_unsafe(node);
    node.start();
    node.wait_for_output("status", "the stored configuration has unsafe settings");
    node.wait_for(|status| status["ready"] == true);
    node.try_upgrade().unwrap_err().expect(false, &["bypasses the `access`", "config export"]);
    assert!(is_served(node, "/a.php") && !is_served(node, "/admin/a.php"));

    let state_dir = node.state_path("");
    node.run(&format!("config export exported --state-dir {}", state_dir.display()))
        .expect(true, &[]);
    node.run("apply exported").expect(false, &["bypasses the `access`"]);
    node.run("apply stated.yaml").expect(true, &["revision 2"]);
    assert!(is_served(node, "/admin/a.php"));
    assert!(!node.run("status").text.contains("unsafe settings"));

    node.run("config rollback").expect(true, &["bypasses the `access`"]);
    assert!(is_served(node, "/a.php") && !is_served(node, "/admin/a.php"));
}
