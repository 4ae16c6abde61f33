//! An `overrides_file` either loads, or every error names the file without quoting a key.

use tidegate_config::parse;

const CONFIG: &str = "
rules:
  - name: api
    listen: '127.0.0.1:8080'
    protocol: http
    backends: ['127.0.0.1:8081']
    rate_limit: { key: 'header:X-Api-Key', limit: 10, window: 1h, overrides_file: plans.txt }
";

/// Loads a configuration whose `overrides_file` contains `bytes`.
pub fn fuzz(bytes: &[u8]) {
    let dir = std::env::temp_dir().join(format!("tidegate-fuzz-overrides-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("plans.txt"), bytes).unwrap();
    let result = parse(CONFIG, "lb.yaml", &dir);
    std::fs::remove_dir_all(&dir).unwrap();
    if let Err(errors) = result {
        let text = errors.to_string();
        assert!(text.contains("plans.txt") && !text.contains("SECRET"), "{text}");
    }
}
