//! A network file either loads and matches its own networks, or every error names the file.

use tidegate_config::parse;

const CONFIG: &str = "
networks: { cdn: { file: cdn.txt } }
trusted_proxies: [cdn]
rules: [{ listen: '127.0.0.1:8080', protocol: http, backends: ['127.0.0.1:8081'] }]
";

/// Loads a configuration whose network file contains `bytes`.
pub fn fuzz(bytes: &[u8]) {
    let name =
        format!("tidegate-fuzz-networks-{}-{:?}", std::process::id(), std::thread::current().id());
    let dir = std::env::temp_dir().join(name);
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("cdn.txt"), bytes).unwrap();
    let result = parse(CONFIG, "lb.yaml", &dir);
    std::fs::remove_dir_all(&dir).unwrap();
    match result {
        Ok(loaded) => {
            let set = &loaded.plan.rules.trusted_proxies;
            assert!(set.iter().all(|network| set.contains(network.network())));
        }
        Err(errors) => assert!(errors.to_string().contains("cdn.txt"), "{errors}"),
    }
}
