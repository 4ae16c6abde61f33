//! Gives the clusters of tests a key.

/// The secret of every test cluster that has no key of its own.
pub const SECRET: &str = "only-for-tests-only-for-tests-only";

/// Adds [`SECRET`] to the `cluster` section of `config`, unless that section names a key or sets
/// `insecure`. A configuration without that section is returned unchanged.
pub fn with_secret(config: &str) -> String {
    let mut lines: Vec<String> = config.split_inclusive('\n').map(str::to_owned).collect();
    let Some(start) = lines.iter().position(|line| line.starts_with("cluster:")) else {
        return config.to_owned();
    };
    let length = 1 + lines[start + 1..].iter().take_while(|line| line.starts_with(' ')).count();
    let section = lines[start..start + length].concat();
    if ["keys_file", "secret:", "insecure"].iter().any(|key| section.contains(key)) {
        return config.to_owned();
    }
    lines[start] = match lines[start].split_once('{') {
        Some((key, entries)) => format!("{key}{{ secret: {SECRET}, {entries}"),
        None => format!("{}  secret: {SECRET}\n", lines[start]),
    };
    lines.concat()
}
