//! Exports for backups.

use super::*;
use crate::{Export, Import};

#[test]
fn export_has_the_state_at_its_start_although_the_store_changes() {
    let mut node = Node::new(1);
    let keys: Vec<_> = (0..30).map(|number| format!("key{number}")).collect();
    for key in &keys {
        node.run(add(key, key), 1);
    }
    // This revocation is not saved yet.
    node.replica.execute(revoke(&keys[0]), 2).unwrap();
    let (mut export, mut batches) = (Export::default(), Vec::new());
    while let Some(batch) = export.next_batch(&node.replica).unwrap() {
        batches.push(batch);
        node.run(revoke(&keys[batches.len()]), 3);
    }
    assert!(Import::default().add_batch(&batches[1]).is_err(), "a gap must be detected");

    let (mut import, dir) = (Import::default(), tempfile::tempdir().unwrap());
    batches.iter().for_each(|batch| import.add_batch(batch).unwrap());
    import.save(&dir.path().join(FILE_NAME)).unwrap();
    let restored = Node::start(Arc::new(dir), 2);
    assert!(!restored.accepts(&keys[0]) && keys[1..].iter().all(|key| restored.accepts(key)));
}
