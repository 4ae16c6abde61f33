//! The effects of commands, and the merging of concurrent ones.

use super::*;
use crate::Rejection;

#[test]
fn write_from_the_future_does_not_block_later_writes() {
    let [mut fast, mut slow] = [1, 2].map(Node::new);
    fast.run(add("k", "acme"), 1 << 60);
    fast.run(set("acme", "plan", "pro"), 1 << 60);
    slow.pull(&mut fast);
    slow.run(set("acme", "plan", "free"), 5);
    fast.pull(&mut slow);
    assert_eq!([fast, slow].map(|node| node.claim("k", "plan").unwrap()), ["free"; 2]);
}

#[test]
fn concurrent_writes_merge_by_claim() {
    let [mut a, mut b] = [1, 2].map(Node::new);
    a.run(add("k", "acme"), 1);
    b.pull(&mut a);
    a.run(set("acme", "org", "7"), 10);
    a.run(set("acme", "plan", "pro"), 20);
    b.run(set("acme", "plan", ""), 30);
    a.pull(&mut b);
    b.pull(&mut a);
    for node in [a, b] {
        assert_eq!(["org", "plan"].map(|name| node.claim("k", name).unwrap()), ["7", ""]);
    }
}

#[test]
fn old_file_undoes_neither_a_revocation_nor_a_plan_change() {
    let import = |keys: &[&str]| {
        let keys = keys.iter().map(|key| new_key(key, "acme", &[("plan", "free")]));
        in_store(KeyCommand::Import(keys.collect(), Vec::new()))
    };
    let mut node = Node::new(1);
    assert_eq!(node.run(import(&["a", "b"]), 1), 2);
    node.run(set("acme", "plan", "pro"), 2);
    assert_eq!([node.run(revoke("a"), 3), node.run(revoke("a"), 4)], [1, 0]);
    assert_eq!(node.run(import(&["a", "b", "c"]), 5), 1);
    assert!(!node.accepts("a"));
    assert_eq!(["b", "c"].map(|key| node.claim(key, "plan").unwrap()), ["pro"; 2]);
}

#[test]
fn rejected_commands_write_nothing() {
    let mut node = Node::new(1);
    let twins = ["1", "2"].map(|digit| NewKey {
        hash: KeyHash::parse(&format!("{digit:0>64}")).unwrap(),
        ..new_key("", digit, &[])
    });
    node.run(in_store(KeyCommand::Import(twins.to_vec(), Vec::new())), 1);
    let revoke_twin = |user| in_store(KeyCommand::RevokeKey(KeyHash::MIN.into(), user));
    let differing = ["read", "write"].map(|scope| new_key(scope, "acme", &[("scope", scope)]));
    for (command, expected) in [
        (set("nobody", "plan", "pro"), Rejection::UnknownUser),
        (set("1", "note", &"x".repeat(9000)), Rejection::ClaimsTooLarge),
        (revoke("invented"), Rejection::UnknownKey),
        (revoke_twin(None), Rejection::AmbiguousId),
        (in_store(KeyCommand::Import(differing.to_vec(), Vec::new())), Rejection::ClaimsDiffer),
        (Command::RevokeToken("ci".to_owned()), Rejection::UnknownToken),
    ] {
        assert_eq!(node.replica.execute(command, 2).unwrap_err(), expected);
    }
    assert_eq!(node.replica.heads().count(), 1);
    assert_eq!(node.run(revoke_twin(Some("2".to_owned())), 3), 1);
}

#[test]
fn change_sends_only_its_own_entry() {
    let [mut a, mut b] = [1, 2].map(Node::new);
    let keys = (0..500).map(|index| new_key(&index.to_string(), "acme", &[]));
    a.run(in_store(KeyCommand::Import(keys.collect(), Vec::new())), 1);
    b.pull(&mut a);
    a.run(set("acme", "plan", "pro"), 2);
    let (_, request) = Transfer::push(&a.replica, &b.replica.heads()).unwrap();
    let expected = r#"{"push":[{"origin":1,"number":4,"records":[{"store":["customers",{"claims":{"user":"acme","values":{"plan":"pro"},"version":2}}]}]}]}"#;
    assert_eq!(serde_json::to_string(&request).unwrap(), expected);
}

#[test]
fn unknown_records_are_skipped_and_passed_on() {
    let mut node = Node::new(1);
    node.run(add("k", "acme"), 1);
    let hash = KeyHash::of(b"k");
    let records = format!(r#"[{{"later":1}},{{"store":["customers",{{"revoked":"{hash}"}}]}}]"#);
    let push = format!(r#"{{"push":[{{"origin":2,"number":1,"records":{records}}}]}}"#);
    serde_json::from_str::<Request>(&push).unwrap().respond(&node.replica).unwrap();
    node.replica.save().unwrap();
    assert!(!node.accepts("k"));
    let response = Request::Pull(Default::default()).respond(&node.replica).unwrap();
    assert!(serde_json::to_string(&response).unwrap().contains(&records));
}

#[test]
fn withdrawal_restores_claims_but_keeps_later_changes() {
    let [mut a, mut b] = [1, 2].map(Node::new);
    a.run(in_store(KeyCommand::Add(new_key("old", "acme", &[("plan", "free")]))), 1);
    let names = ["plan", "role", "local", "remote"];
    let sign_up = KeyCommand::Add(new_key("new", "acme", &names.map(|name| (name, "failed"))));
    let outcome = a.replica.execute(in_store(sign_up), 10).unwrap();
    a.run(set("acme", "local", "a"), 10);
    b.pull(&mut a);
    b.run(set("acme", "remote", "b"), 20);
    a.run(outcome.withdrawal.unwrap(), 30);
    a.pull(&mut b);
    b.pull(&mut a);
    for node in [a, b] {
        assert!(!node.accepts("new"));
        assert_eq!(names.map(|name| node.claim("old", name).unwrap()), ["free", "", "a", "b"]);
    }
}

#[test]
fn import_reports_kept_claims_and_treats_a_removed_user_as_new() {
    let import = |key, plan| {
        in_store(KeyCommand::Import(vec![new_key(key, "acme", &[("plan", plan)])], Vec::new()))
    };
    let mut node = Node::new(1);
    node.run(import("a", "pro"), 1);
    let outcome = node.replica.execute(import("b", "free"), 2).unwrap();
    assert_eq!(outcome.with_other_claims, [(KeyHash::of(b"b"), "acme".to_owned())]);
    assert_eq!(node.run(in_store(KeyCommand::RemoveUser("acme".to_owned())), 3), 2);
    let outcome = node.replica.execute(import("a", "pro"), 4).unwrap();
    assert!(outcome.count == 0 && outcome.reopened.is_empty());
    let outcome = node.replica.execute(import("c", "free"), 5).unwrap();
    assert_eq!(outcome.reopened, [(KeyHash::of(b"c"), "acme".to_owned())]);
    assert_eq!(node.claim("c", "plan").unwrap(), "free");
}
