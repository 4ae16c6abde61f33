//! Notes on the state that `tidegate keys rotate` leaves. The node works normally, so they are not
//! findings.

use super::{Facts, shell_quote};

/// Points out an outdated key file and an incomplete rotation.
pub(super) fn notes(facts: &Facts) -> Vec<String> {
    let mut notes = Vec::new();
    if let Ok(node) = &facts.node
        && let Some(gossip) = &node.status.gossip
        && let Some(file) = &gossip.outdated_keys_file
    {
        if gossip.keys.len() > 1 {
            notes.push("a key rotation is incomplete; run `tidegate keys rotate` again".to_owned());
        }
        notes.push(format!(
            "the key file is outdated, and the rotated gossip key is only in `state_dir`; update \
             the file with `tidegate keys export --output {}`",
            shell_quote(file)
        ));
    }
    notes
}
