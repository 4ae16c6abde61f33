//! `tidegate apply` with real processes in network namespaces.

mod api_keys;
mod backups;
mod certificates;
mod credential_store;
mod diagnosis;
mod edits;
mod failures;
mod guards;
mod http3;
mod joining;
mod jwt_keys;
mod key_rotation;
mod measurements;
mod membership;
mod model;
mod moves;
mod overrides;
mod quorum;
mod quotas;
mod readiness;
mod site;
mod state_items;
mod storage;
mod udp;
mod unsafe_settings;
mod upstreams;

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use self::site::{REQUIREMENTS, Site, failing_rules, rules, runs};
use crate::harness::acquire_permit;
use crate::harness::certs::Certs;
use crate::harness::load::Load;
use crate::harness::tls_client::TlsClient;

/// Asserts that only the owner can access `path` and everything in it. Returns the number of files.
fn count_private_files(path: &Path) -> usize {
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    let Ok(entries) = fs::read_dir(path) else { return 1 };
    entries.map(|entry| count_private_files(&entry.unwrap().path())).sum()
}

#[test]
#[ignore = "needs root"]
fn apply_dry_run_history_and_rollback() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (site, certs) = (Site::start(3), Certs::generate());
    let [lb1, lb2, lb3] = &site.nodes[..] else { unreachable!() };
    lb1.run("status").expect(true, &["this node's file"]);
    lb1.run("apply blue.yaml --dry-run").expect(true, &["+ rule web", "lb3  valid", "3 of 3"]);
    assert!(lb1.backend().is_err(), "a dry run must not open the port");
    let summary = ["+ 1 rule added: web", "revision 1 is active on 3 of 3 nodes"];
    assert!(!lb1.run("apply blue.yaml --expect 0").expect(true, &summary).contains("backends"));
    site.wait_for_revision(1, "blue");
    lb2.run("apply blue.yaml").expect(true, &["nothing has changed since revision 1"]);

    let extra = format!(
        "    request_headers: {{ set: {{ Authorization: literal-4712, X-Db: \"${{DB_PASSWORD}}\" }} }}\n  \
         - {{ name: tls, listen: \"0.0.0.0:8443\", backends: [\"10.0.0.254:81\"], tls: {{ {} }} }}\n",
        certs.yaml_pair("server")
    );
    site.write("tls.yaml", &format!("\u{feff}{}", rules(82, &extra).replace('\n', "\r\n")));
    lb2.run("apply tls.yaml --expect 7").expect(false, &["the current revision is 1, not 7"]);
    let targets: Vec<_> =
        site.nodes.iter().map(|n| (n.host(), ([127, 0, 0, 1], 8080).into())).collect();
    let (started, load) = (Instant::now(), Load::start(&targets, 1, Duration::from_millis(20)));
    let mut shown =
        lb2.run("apply tls.yaml").expect(true, &["+ rule tls", "10.0.0.254:82", "revision 2"]);
    let client = TlsClient::new(&certs);
    drop(certs);
    lb3.run("reload").expect(true, &["nothing has changed", "ignores any rules in its file"]);
    lb3.host().run_inside(|| client.open(([127, 0, 0, 1], 8443).into())).unwrap();
    site.wait_for_revision(2, "green");
    shown += &lb3.run("config show").expect(true, &["name: tls", "shared_config: true"]);
    assert_eq!(count_private_files(&lb3.dir.path().join("state/shared-config")), 6);

    shown += &lb3.run("config rollback").expect(true, &["- rule tls", "revision 3 is active"]);
    load.stop().assert_no_failures(started, 3);
    site.wait_for_revision(3, "blue");
    shown += &lb1.run("config history").expect(true, &["rollback to 1", "web changed, tls added"]);
    lb1.run("config rollback 9").expect(false, &["there is no revision 9"]);
    lb1.wait_for_output("events", "lb3 applied revision 3");
    shown += &lb1.run("events").text;
    assert!(!shown.contains("hunter2") && !shown.contains("literal-4712"), "{shown}");
}

#[test]
#[ignore = "needs root"]
fn rejected_changes_leave_every_node_unchanged() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.write("invalid.yaml", &rules(82, "    balance: nonsense\n"));
    site.write(
        "port.yaml",
        &rules(82, "  - { listen: \"0.0.0.0:7000\", backends: [\"10.0.0.254:81\"] }\n"),
    );
    site.write("dead.yaml", &failing_rules(82, ""));
    site.write("wrong", "wrong");
    let _occupied = site.nodes[1].host().run_inside(|| TcpListener::bind("0.0.0.0:7000").unwrap());
    for (arguments, expected) in [
        ("invalid.yaml", "invalid.yaml:6:14: rules[0].balance"),
        ("port.yaml --force", "lb2  REJECTED: cannot listen on 0.0.0.0:7000"),
        ("dead.yaml", "lb1  REJECTED: failed its probation"),
        ("green.yaml --token-file wrong", "the token does not match"),
        ("green.yaml --admin http://10.0.0.2:9900", "nor encrypted; set `admin.tls`"),
    ] {
        site.nodes[0].run(&format!("apply {arguments}")).expect(false, &[expected]);
        site.wait_for_revision(1, "blue");
    }
    site.nodes[0].wait_for_output("events", "the previous rules were restored");

    let lb3 = site.add_configured_host();
    lb3.edit_config("admin: { token_file: token }\n", "");
    lb3.start();
    site.wait_for_cluster();
    site.wait_for_revision(1, "blue");
    // A node without a token file accepts its generated token.
    site.nodes[2].run("apply green.yaml --dry-run").expect(true, &[]);
}

#[test]
#[ignore = "needs root"]
fn joining_node_serves_the_current_revision_as_soon_as_it_is_ready() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.nodes[0].run("apply green.yaml").expect(true, &[]);
    let lb2 = site.add_host();
    let file = lb2.dir.path().join("lb.yaml");
    let init =
        format!("init {} --join 10.0.0.1 --keys cluster.keys --node-name lb2", file.display());
    lb2.run(&init).expect(true, &["uses shared configuration"]);
    lb2.run(&format!("check {}", file.display()))
        .expect(true, &["shared configuration", "0 rules"]);
    lb2.start();
    let status = lb2.wait_for(|status| status["ready"] == true);
    assert!(runs(&status, 2) && status["shared_config"]["confirmed"] == true, "{status:#}");
    assert_eq!(lb2.backend().as_deref(), Ok("green"));

    // The new node also fetches earlier bundles, for rollbacks.
    let payloads = lb2.dir.path().join("state/shared-config/payloads");
    lb2.wait_for(|_| fs::read_dir(&payloads).unwrap().count() == 2);

    // The last good configuration restores the node's own file, and the revision adds the rules.
    lb2.wait_for(|_| lb2.dir.path().join("last-good/last-good.json").exists());
    // The second file is valid alone, but takes the port of the revision's rule.
    let conflicting =
        fs::read_to_string(&file).unwrap() + "admin: { health_endpoint: 0.0.0.0:8080 }\n";
    for text in ["nonsense", &conflicting] {
        lb2.kill();
        fs::write(&file, text).unwrap();
        lb2.start();
        lb2.wait_for(|status| runs(status, 2) && status["config"]["last_good"].is_string());
    }
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn replication_survives_key_rotation() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    let distribute = |index: usize, keys: &[u8]| {
        let node = &site.nodes[index];
        fs::copy(site.path("cluster.keys"), node.dir.path().join("cluster.keys")).unwrap();
        node.wait_for(|status| status["gossip"]["keys"] == serde_json::json!(keys));
    };
    let change_keys = |arguments: &str| {
        site.nodes[0].run(&format!("keys {arguments} --file cluster.keys")).expect(true, &[]);
    };
    change_keys("install");
    (0..2).for_each(|index| distribute(index, &[1, 2]));
    change_keys("use 2");
    distribute(0, &[2, 1]);
    site.nodes[1].run("apply blue.yaml --dry-run").expect(true, &["2 of 2"]);
    distribute(1, &[2, 1]);
    change_keys("remove 1");
    distribute(0, &[2]);
    site.nodes[0].run("apply blue.yaml").expect(true, &["2 of 2"]);
    // The new node has never had the key that the others started with.
    site.add_configured_host().start();
    site.wait_for_revision(1, "blue");
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn upgraded_node_keeps_its_revision_and_takes_part_in_the_next_change() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    site.write("busy.html", "busy");
    site.write("page.yaml", &rules(81, "    error_pages: { 503: busy.html }\n"));
    site.nodes[0].run("apply page.yaml").expect(true, &[]);
    let status = site.nodes[1].upgrade();
    assert!(runs(&status, 1), "{status:#}");
    site.wait_for_cluster();
    site.wait_for_revision(1, "blue");
    site.nodes[0].wait_for_output("apply green.yaml", "revision 2 is active on 2 of 2");
    site.wait_for_revision(2, "green");
}

#[test]
#[ignore = "needs root"]
fn upgrade_does_not_interrupt_an_apply() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    let apply = std::thread::spawn(site.nodes[0].command("apply blue.yaml"));
    site.nodes[0].wait_for(|status| status["shared_config"]["revision"] == 1);
    // On a slow host, the probation may already be over.
    for node in site.nodes.iter_mut().rev() {
        if let Err(output) = node.try_upgrade() {
            output.expect(false, &["an apply or rollback is in progress"]);
        }
    }
    apply.join().unwrap().expect(true, &[]);
    site.wait_for_revision(1, "blue");
}

#[test]
#[ignore = "needs root"]
fn one_of_two_concurrent_applies_succeeds() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    let [blue, green] = [(0, "blue"), (2, "green")].map(|(index, name)| {
        std::thread::spawn(site.nodes[index].command(&format!("apply {name}.yaml --expect 0")))
    });
    let [blue, green] = [blue, green].map(|apply| apply.join().unwrap());
    assert_ne!(blue.succeeded, green.succeeded, "{}{}", blue.text, green.text);
    site.wait_for_revision(1, if blue.succeeded { "blue" } else { "green" });
}
