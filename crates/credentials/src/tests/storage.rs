//! Shared, unwritable, deleted and damaged files.

use std::fs;

use super::*;
use crate::DiskError;

#[test]
fn overlapping_replicas_follow_each_other_through_the_file() {
    let mut old = Node::new(1);
    assert!(old.file().is_none());
    old.run(add("a", "acme"), 1);
    let mut new = Node::start(old.dir.clone(), 2);
    old.run(add("b", "acme"), 2);
    new.run(revoke("a"), 3);
    for node in [old, new] {
        node.replica.load().unwrap();
        assert_eq!(["a", "b"].map(|key| node.accepts(key)), [false, true]);
    }
}

#[test]
fn node_that_cannot_write_applies_and_passes_on_a_revocation() {
    let [mut broken, mut peer] = [1, 2].map(Node::new);
    fs::create_dir(broken.path()).unwrap();
    peer.run(add("k", "acme"), 1);
    let push = Transfer::push(&peer.replica, &broken.replica.heads()).unwrap();
    assert!(peer.transfer(&mut broken, push, || false).unwrap().disk_error.is_some());
    broken.replica.execute(revoke("k"), 2).unwrap();
    assert!(broken.replica.save().is_err());
    peer.pull(&mut broken);
    assert!(!broken.accepts("k") && !peer.accepts("k"));

    fs::remove_dir(broken.path()).unwrap();
    broken.replica.save().unwrap();
    assert_eq!(Node::restore(broken.file().as_deref(), 3).replica.heads(), peer.replica.heads());
}

#[test]
fn replica_starts_without_writing_and_follows_later_writes() {
    let mut first = Node::new(1);
    first.run(add("a", "acme"), 1);
    // A copy of an open file is in the state that a crash leaves.
    let crashed = first.file();
    let reader = Node::restore(crashed.as_deref(), 2);
    assert!(reader.accepts("a") && reader.file() == crashed);

    Node::start(reader.dir.clone(), 3).run(revoke("a"), 2);
    reader.replica.load().unwrap();
    assert!(!reader.accepts("a"));
}

#[test]
fn deleted_file_is_written_again() {
    let mut node = Node::new(1);
    node.run(add("a", "acme"), 1);
    fs::remove_dir_all(node.dir.path()).unwrap();
    node.run(add("b", "acme"), 2);
    let restarted = Node::restore(node.file().as_deref(), 2);
    assert!(restarted.accepts("a") && restarted.accepts("b"));
}

#[test]
fn damage_is_detected() {
    let mut node = Node::new(1);
    node.run(add("k", "acme"), 1);
    let file = node.file().unwrap();
    let mut altered = file.clone();
    altered[file.windows(4).position(|bytes| bytes == b"acme").unwrap()] = b'x';
    for content in [&altered[..], &file[..5000], &file[..100], b"text"] {
        let other = Node::new(2);
        fs::write(other.path(), content).unwrap();
        let result = other.replica.verify();
        assert!(matches!(result, Err(DiskError::Damaged(_))), "{}: {result:?}", content.len());
    }
}
