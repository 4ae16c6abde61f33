//! A configuration file either loads and can be summarized, or every error has a description.

use std::path::Path;

use tidegate_config::{parse, summary};

/// Parses `bytes` as a configuration file, which must yield a summary or an error that names it.
pub fn fuzz(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    // Resolve referenced files in a directory that does not exist.
    match parse(text, "lb.yaml", Path::new("/nonexistent")) {
        Ok(loaded) => assert!(!summary(&loaded, "lb.yaml").is_empty()),
        Err(errors) => {
            assert!(!errors.is_empty(), "rejected without an error");
            assert!(errors.to_string().contains("lb.yaml"), "{errors}");
        }
    }
}
