//! The nginx importer. Its output has no control characters, and repeats every finding.

use tidegate_import::{Source, nginx};

/// Imports `bytes` without access to files or the environment.
pub fn fuzz(bytes: &[u8]) {
    let Ok(source) = Source::isolated("input", bytes) else { return };
    let Ok(translation) = nginx::import(&source) else { return };
    assert!(translation.yaml.chars().all(|c| c == '\n' || !c.is_control()));
    assert!(translation.findings.iter().all(|finding| translation.yaml.contains(finding)));
    // Importing the file for the kept nginx shows that its quoting is valid.
    if let Some(kept) = nginx::import_keeping_nginx(&source, 8480).ok().and_then(|kept| kept.nginx)
        && let Ok(source) = Source::isolated("kept", kept.as_bytes())
        && let Err(error) = nginx::import(&source)
    {
        assert!(!error.to_string().ends_with(" is missing"), "{error}");
    }
}

/// A configuration that reaches the translation of routes.
pub fn seeds() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../corpus/nginx/seed-00").to_vec()]
}
