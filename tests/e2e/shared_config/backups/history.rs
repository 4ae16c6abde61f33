//! The authors, messages and older revisions of the history, through joins, backups and releases.

use std::fs;

use serde_json::Value;
use tidegate_cluster::replication::{Digest, History, Revision, RevisionId, Store};

use super::super::site::{Member, REQUIREMENTS, Site, TIMEOUT, rules, runs};
use super::restore;
use crate::earlier_releases::previous_release;
use crate::harness::{Requirement, acquire_permit, paced, wait_until};

#[test]
#[ignore = "needs root"]
fn new_node_copies_200_revisions_and_a_backup_has_their_records() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_with_200_revisions();
    site.add_configured_host().start();
    site.wait_for_voters(&[0, 1]);
    let [lb1, lb2] = &site.nodes[..] else { unreachable!() };
    wait_until("lb2 has all bundles", TIMEOUT, paced(|| (bundles(lb2) == 200).then_some(())));

    let token = lb1.run("tokens create alice --role admin").expect(true, &[]);
    site.write("alice", token.lines().next().unwrap());
    let secrets =
        "    request_headers: { set: { Authorization: literal-4712, X-Db: \"${DB_PASSWORD}\" } }\n";
    site.write("next.yaml", &rules(82, secrets));
    lb1.run("apply next.yaml --message Go\ngreen\x1b --token-file alice").expect(true, &[]);
    lb2.run("config history").expect(true, &["alice (127.0.0.1)", "\"Go green?\" web changed"]);
    let diff = lb2
        .run("config diff 2")
        .expect(true, &["10.0.0.254:81", "10.0.0.254:82", "request_headers"]);
    let diff = diff + &lb2.run("config diff 201 2 --json").expect(true, &["10.0.0.254:81"]);
    assert!(!diff.contains("hunter2") && !diff.contains("literal-4712"), "{diff}");
    lb2.wait_for_output("events", "\"Go green?\" web changed");
    lb2.run("config diff 2 3").expect(true, &["have the same settings"]);
    lb2.run("config diff 1 2").expect(false, &["there is no revision 1"]);

    lb2.run("config rollback 3 --message Undo").expect(true, &["revision 202 is active on 2"]);
    site.wait_for_revision(202, "blue");
    lb2.run("backup backup.tar.gz").expect(true, &[]);
    let expected = revisions(lb1);
    assert_eq!((expected.len(), &expected[0]["message"]), (200, &Value::from("Undo")));
    site.nodes.iter_mut().for_each(Member::kill);
    let lb3 = site.add_host();
    restore(lb3, "--node-name lb3").expect(true, &[]);
    lb3.start();
    lb3.wait_for(|status| runs(status, 202));
    assert_eq!((revisions(lb3), bundles(lb3)), (expected, 16));
}

#[test]
#[ignore = "release: needs root and the previous release"]
fn previous_release_accepts_and_opens_a_long_history_with_messages() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let mut site = start_with_200_revisions();
    site.add_configured_host().binary = Some(previous_release());
    site.nodes[1].start();
    site.wait_for_voters(&[0, 1]);
    let [new, old] = &site.nodes[..] else { unreachable!() };
    new.run("apply green.yaml --message Mixed").expect(true, &["active on 2 of 2"]);
    old.run("config rollback").expect(true, &["revision 202 is active on 2 of 2"]);
    let kept = revisions(new);
    assert_eq!((kept.len(), &kept[1]["message"]), (200, &Value::from("Mixed")));

    site.nodes.iter_mut().for_each(Member::kill);
    let node = &mut site.nodes[0];
    node.binary = Some(previous_release());
    node.start();
    node.wait_for(|status| runs(status, 202));
    assert_eq!((revisions(node).len(), node.backend().as_deref()), (16, Ok("blue")));
}

/// Starts one node with 200 revisions. All but the first are written directly, because each apply
/// has a probation.
fn start_with_200_revisions() -> Site {
    let mut site = Site::start(1);
    site.write("first.yaml", &rules(81, ""));
    let node = &mut site.nodes[0];
    node.run("apply first.yaml").expect(true, &[]);
    node.kill();
    let store = Store::new(node.state_path("shared-config"));
    let (mut history, first) = store.load().unwrap().unwrap();
    for number in 2..=200 {
        let payload =
            str::from_utf8(&first).unwrap().replace("first.yaml", &format!("{number}.yaml"));
        let (id, digest) = (RevisionId(number), Digest::of(payload.as_bytes()));
        let mut next =
            History::extend(Some(&history), Revision { id, digest, ..history.head().clone() });
        next.complete(&history);
        fs::write(store.dir().join("payloads").join(next.head().digest.as_str()), payload).unwrap();
        history = next;
    }
    store.save_records(&history).unwrap();
    node.start();
    site.wait_for_revision(200, "blue");
    site
}

fn revisions(node: &Member) -> Vec<Value> {
    let history: Value = serde_json::from_str(&node.run("config history --json").text).unwrap();
    history["revisions"].as_array().unwrap().clone()
}

fn bundles(node: &Member) -> usize {
    fs::read_dir(node.state_path("shared-config/payloads")).unwrap().count()
}
