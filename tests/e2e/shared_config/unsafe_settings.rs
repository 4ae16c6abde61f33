//! A revision of the previous release with a route that opens a protected path.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;

use super::site::{Member, REQUIREMENTS, Site, rules};
use crate::earlier_releases::previous_release;
use crate::harness::{Requirement, acquire_permit, binary, load};

const ROUTES: &str = "    routes:
      - { match: { path_prefix: /admin }, backends: ['10.0.0.254:82'], access: { allow: [192.0.2.1] } }
      - { match: { path_regex: 'php$' }, backends: ['10.0.0.254:82'] }
";

fn is_served(node: &Member, path: &str) -> bool {
    node.host()
        .run_inside(|| load::send_request(SocketAddr::from(([127, 0, 0, 1], 8080)), path))
        .is_ok()
}

#[test]
#[ignore = "release: needs root and the previous release"]
fn unsafe_revision_blocks_an_upgrade_but_boots_with_the_overlap_closed() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let mut site = Site::start(0);
    let (installed, text) = (site.path("tidegate"), rules(81, ROUTES));
    site.write("unsafe.yaml", &text);
    site.write(
        "stated.yaml",
        &text.replace("'php$' },", "'php$' }, access: { allow: [0.0.0.0/0] },"),
    );
    symlink(previous_release(), &installed).unwrap();
    let node = site.add_configured_host();
    node.binary = Some(installed.clone());
    node.start();
    site.wait_for_cluster();
    let node = &mut site.nodes[0];
    node.run("apply unsafe.yaml").expect(true, &["revision 1"]);

    fs::remove_file(&installed).unwrap();
    symlink(binary(), &installed).unwrap();
    node.try_upgrade().unwrap_err().expect(false, &["bypasses the `access`", "config export"]);
    assert!(is_served(node, "/admin/a.php"));

    node.stop();
    node.start();
    node.wait_for_output("status", "the stored configuration has unsafe settings");
    node.wait_for(|status| status["ready"] == true);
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
