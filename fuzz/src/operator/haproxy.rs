//! The HAProxy importer. Its output has no control characters, and repeats every finding.

use tidegate_import::{Source, haproxy};

/// Imports `bytes` without access to files or the environment.
pub fn fuzz(bytes: &[u8]) {
    let Ok(source) = Source::isolated("input", bytes) else { return };
    let Ok(translation) = haproxy::import(&source) else { return };
    assert!(translation.yaml.chars().all(|c| c == '\n' || !c.is_control()));
    assert!(translation.findings.iter().all(|finding| translation.yaml.contains(finding)));
}

/// A configuration that reaches the translation of routes.
pub fn seeds() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../corpus/haproxy/seed-00").to_vec()]
}
