//! Parsing of `/etc/hosts`, as specified in hosts(5).

use std::collections::HashMap;
use std::net::IpAddr;

/// The names in `/etc/hosts`. The file is parsed only after a change, because it can have thousands of
/// lines and a node can make hundreds of lookups per second.
#[derive(Debug, Default)]
pub(super) struct HostsIndex {
    text: Vec<u8>,
    /// Keyed by the name in lowercase.
    addresses: HashMap<String, Vec<IpAddr>>,
}

impl HostsIndex {
    /// Returns the addresses of `name` in file order. `text` is the current content of the file.
    pub(super) fn find(&mut self, text: &[u8], name: &str) -> Vec<IpAddr> {
        if self.text != text {
            *self = HostsIndex { text: text.to_vec(), addresses: parse(text) };
        }
        let hostname = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        self.addresses.get(&hostname).cloned().unwrap_or_default()
    }
}

/// The file is parsed as bytes, so that an invalid line or a non-UTF-8 comment does not affect other
/// lines.
fn parse(text: &[u8]) -> HashMap<String, Vec<IpAddr>> {
    let mut addresses = HashMap::<String, Vec<IpAddr>>::new();
    for line in text.split(|&byte| byte == b'\n') {
        let line = line.split(|&byte| byte == b'#').next().unwrap_or_default();
        let line = String::from_utf8_lossy(line);
        let mut words = line.split_whitespace();
        let Some(Ok(ip)) = words.next().map(str::parse::<IpAddr>) else { continue };
        for alias in words {
            addresses.entry(alias.to_ascii_lowercase()).or_default().push(ip);
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_utf8_bytes_do_not_affect_other_lines() {
        let text =
            b"10.0.0.1 app # B\xfcro\n\xfcber 10.0.0.2 app\n10.0.0.3 m\xfcnchen app\r\n::1 App";
        let expected = ["10.0.0.1", "10.0.0.3", "::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let mut index = HostsIndex::default();
        assert_eq!(index.find(text, "app"), expected);
        assert_eq!(index.find(text, "APP."), expected);
    }

    #[test]
    fn index_follows_an_edit_of_the_same_length() {
        let mut index = HostsIndex::default();
        assert_eq!(index.find(b"10.0.0.1 app", "app"), [IpAddr::from([10, 0, 0, 1])]);
        assert_eq!(index.find(b"10.0.0.2 app", "app"), [IpAddr::from([10, 0, 0, 2])]);
    }
}
