//! API keys in a bundle.

use std::fs;

use tidegate_base::auth::api_keys::KeyHash;

use super::site::{REQUIREMENTS, Site, rules, runs};
use crate::earlier_releases::previous_release;
use crate::harness::{Requirement, acquire_permit};
use crate::protocols::jwt::status;

const AUTH: &str = "    auth: { api_keys: { file: keys.csv } }\n";

#[test]
#[ignore = "needs root"]
fn apply_distributes_new_keys_and_revocations() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (site, web) = (Site::start(3), "127.0.0.1:8080".parse().unwrap());
    site.write("api.yaml", &rules(81, AUTH));
    for (key, expected) in [("old", [200, 401]), ("new", [401, 200])] {
        let hash = KeyHash::of(key.as_bytes());
        site.write("keys.csv", &format!("user,sha256\nacme,{hash}\n"));
        site.nodes[0].run("apply api.yaml").expect(true, &["active on 3 of 3 nodes"]);
        for node in &site.nodes {
            assert_eq!(
                node.host().run_inside(|| ["old", "new"].map(|key| status(web, key))),
                expected
            );
        }
    }
}

#[test]
#[ignore = "needs root"]
fn revoked_key_stays_revoked_until_it_is_reinstated() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.write("api.yaml", &rules(81, AUTH));
    write_keys(&site, &["acme", "globex"]);
    site.nodes[0].run("apply api.yaml --dry-run").expect(true, &["+ keys.csv: 2 keys"]);
    site.nodes[0].run("apply api.yaml").expect(true, &["+ 1 file added: keys.csv"]);
    site.nodes[0].run("api-keys revoke acme").expect(true, &["`tidegate apply`"]);
    site.nodes[0].run("apply api.yaml --dry-run").expect(true, &["keys.csv: 1 key removed"]);
    assert_statuses(&site, [200, 200]);
    site.nodes[0].run("apply api.yaml").expect(true, &[]);
    site.nodes[1].run("config rollback --restore-files").expect(true, &["1 revoked key (acme)"]);
    assert_statuses(&site, [401, 200]);

    site.nodes.iter_mut().for_each(|node| node.kill());
    site.nodes.iter_mut().for_each(|node| node.start());
    site.wait_for_cluster();
    site.nodes[2].upgrade();
    // The new node never sees the revision with the revocation.
    site.add_configured_host().start();
    site.wait_for_cluster();
    site.nodes[3].wait_for(|status| runs(status, 3));
    assert_statuses(&site, [401, 200]);

    site.nodes[0].run("api-keys reinstate acme").expect(true, &["reinstated 1 key"]);
    site.nodes[0].run("apply api.yaml").expect(true, &["restores 1 key (acme)"]);
    assert_statuses(&site, [200, 200]);
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn rollback_restores_deleted_rows_only_with_restore_files() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    let node = &site.nodes[0];
    for (port, user) in [(81, "acme"), (82, "globex")] {
        site.write("api.yaml", &rules(port, AUTH));
        write_keys(&site, &[user]);
        let output = node.run("apply api.yaml").expect(true, &[]);
        assert!(!output.contains("restores") && !output.contains("shared-config/"), "{output}");
    }
    let warnings = ["restores 1 key (acme)", "removes 1 key (globex)"];
    write_keys(&site, &["acme"]);
    node.run("apply api.yaml --dry-run").expect(true, &warnings);
    node.run("config rollback --keep-files").expect(true, &["+   address: 10.0.0.254:81"]);
    assert_statuses(&site, [401, 200]);

    let export = format!("config export saved --state-dir {}", node.state_path("").display());
    node.run(&export).expect(true, &["exported revision 3"]);
    node.run(&export).expect(false, &["is not empty"]);
    node.run("apply saved").expect(true, &["nothing has changed"]);

    let restore = "`tidegate config rollback 1 --restore-files`";
    node.run("config rollback 1").expect(false, &["would change nothing", "keys.csv", restore]);
    node.run("config rollback --restore-files").expect(false, &["needs a revision", restore]);
    assert_statuses(&site, [401, 200]);
    node.run("config rollback 1 --restore-files").expect(true, &warnings);
    assert_statuses(&site, [200, 401]);
}

#[test]
#[ignore = "release: needs root and the previous release"]
fn rollback_keeps_the_keys_on_nodes_of_the_previous_release() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let mut site = Site::start(1);
    let old = site.add_configured_host();
    old.binary = Some(previous_release());
    old.start();
    site.wait_for_cluster();
    // From here on, the new command talks to the old node.
    site.nodes[1].binary = None;
    for (port, user) in [(81, "acme"), (82, "globex")] {
        site.write("api.yaml", &rules(port, AUTH));
        write_keys(&site, &[user]);
        site.nodes[0].run("apply api.yaml").expect(true, &[]);
    }
    site.nodes[1].run("config rollback").expect(true, &["keeps the current keys.csv", "2 of 2"]);
    assert_statuses(&site, [401, 200]);
    site.nodes[1].run("config rollback 1 --restore-files").expect(true, &[]);
    assert_statuses(&site, [200, 401]);
}

#[test]
#[ignore = "needs root"]
fn failed_apply_and_rejected_rollback_name_the_keys_file() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    let node = &site.nodes[0];
    site.write("api.yaml", &rules(81, AUTH));
    write_keys(&site, &["acme"]);
    node.run("apply api.yaml").expect(true, &[]);

    // Nothing listens on this port, so the change fails its probation.
    site.write("api.yaml", &rules(83, AUTH));
    write_keys(&site, &["globex"]);
    node.run("apply api.yaml").expect(false, &["keys.csv: the previous version applies"]);
    assert_statuses(&site, [200, 401]);

    fs::rename(site.path("keys.csv"), site.path("new.csv")).unwrap();
    site.write("api.yaml", &rules(82, &AUTH.replace("keys.csv", "new.csv")));
    node.run("apply api.yaml").expect(true, &[]);
    node.run("config rollback")
        .expect(false, &["keys.csv instead of new.csv", "1 --restore-files"]);
    assert_statuses(&site, [401, 200]);
}

#[test]
#[ignore = "needs root"]
fn rollback_keeps_a_suspension_in_a_file_and_fails_for_one_in_the_rules() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    let node = &site.nodes[0];
    let apply = |port, inline: &str, in_file: &str| {
        let limit =
            format!("key: user, limit: 99, window: 1m, overrides_file: plans.txt, {inline}");
        site.write("api.yaml", &rules(port, &format!("{AUTH}    rate_limit: {{ {limit} }}\n")));
        site.write("plans.txt", in_file);
        node.run("apply api.yaml").expect(true, &[]);
    };
    write_keys(&site, &["acme", "globex"]);
    apply(81, "", "acme 50\n");
    apply(82, "overrides: { globex: { limit: 0 } }", "acme 0\n");
    let command = "config rollback 1 --restore-files";
    let expected = ["keeps the current plans.txt", "api.yaml:7 in the current revision", command];
    node.run("config rollback").expect(false, &expected);
    assert_statuses(&site, [429, 429]);
    node.run(command).expect(true, &[]);
    assert_statuses(&site, [200, 200]);
}

/// Writes a keys file in which each user's key equals the user's name.
fn write_keys(site: &Site, users: &[&str]) {
    let rows = users.iter().map(|user| format!("{user},{}", KeyHash::of(user.as_bytes())));
    site.write("keys.csv", &format!("user,sha256\n{}\n", Vec::from_iter(rows).join("\n")));
}

/// Checks the responses of every node to the keys of `acme` and `globex`.
#[track_caller]
fn assert_statuses(site: &Site, expected: [u16; 2]) {
    let web = "127.0.0.1:8080".parse().unwrap();
    for (index, node) in site.nodes.iter().enumerate() {
        let statuses = node.host().run_inside(|| ["acme", "globex"].map(|key| status(web, key)));
        assert_eq!(statuses, expected, "lb{}", index + 1);
    }
}

#[test]
#[ignore = "needs root"]
fn apply_renames_users_only_with_a_stated_prefix_and_a_rollback_can_undo_that() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    write_keys(&site, &["acme"]);
    let apply = |auth: &str| {
        site.write("api.yaml", &rules(81, auth));
        site.nodes[0].run("apply api.yaml")
    };
    apply(AUTH).expect(true, &[]);
    apply(&AUTH.replace("file:", "user_prefix: 'key#', file:")).expect(true, &[]);
    apply(AUTH).expect(false, &["`user_prefix: \"key#\"`"]);
    site.nodes[0].run("config rollback").expect(false, &["renames the users", "--restore-files"]);
    site.nodes[0].run("config rollback 1 --restore-files").expect(true, &[]);
}
