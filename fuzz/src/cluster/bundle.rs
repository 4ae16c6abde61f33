//! A bundle either is rejected, or survives encoding unchanged and yields a plan or errors. Its rules
//! never change the node's own settings.

use std::path::Path;
use std::sync::Arc;

use tidegate_config::bundle::{Bundle, Extraction, FileDir};
use tidegate_config::parse;

const NODE_CONFIG: &str = "rules: [{ listen: 8001, backends: [\"127.0.0.1:1\"] }]";

/// Parses `bytes` as a bundle, and combines it with a node's configuration.
pub fn fuzz(bytes: &[u8]) {
    let Ok(bundle) = Bundle::parse(bytes) else { return };
    assert!(Bundle::parse(&bundle.encode().unwrap()) == Ok(bundle.clone()));
    // Nothing is written, so only bundles without files get further.
    let dir = Path::new("/nonexistent");
    let Ok(rules) = FileDir::new(dir, 0).extract(bundle, Extraction::ReadOnly) else { return };
    let node = parse(NODE_CONFIG, "lb.yaml", dir).unwrap().plan;
    match node.with_shared_rules(&Arc::new(rules)) {
        Ok((plan, _)) => assert!(plan.admin == node.admin && plan.access_log == node.access_log),
        Err(errors) => assert!(!errors.is_empty(), "rejected without an error"),
    }
}
