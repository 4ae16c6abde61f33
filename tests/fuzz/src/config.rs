//! A configuration file either loads and can be summarized, or every error has a description.

use std::path::Path;

use tidegate::config::{parse, summary};

/// The input is the text of a file.
pub fn take(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    // Resolve referenced files in a directory that does not exist.
    match parse(text, "lb.yaml", Path::new("/nonexistent")) {
        Ok(loaded) => assert!(!summary(&loaded, "lb.yaml").is_empty()),
        Err(faults) => {
            assert!(!faults.is_empty(), "refused without a fault");
            assert!(faults.to_string().contains("lb.yaml"), "{faults}");
        }
    }
}
