//! Parsing of `/etc/hosts`, as specified in hosts(5).

use std::net::IpAddr;

/// Returns the addresses of `name` in file order. The file is parsed as bytes, so that an invalid
/// line or a non-UTF-8 comment does not affect other lines.
pub(super) fn find_addresses(text: &[u8], name: &str) -> Vec<IpAddr> {
    let hostname = name.strip_suffix('.').unwrap_or(name);
    text.split(|&byte| byte == b'\n')
        .filter_map(|line| {
            let line = line.split(|&byte| byte == b'#').next()?;
            let line = String::from_utf8_lossy(line);
            let mut words = line.split_whitespace();
            let ip: IpAddr = words.next()?.parse().ok()?;
            words.any(|alias| alias.eq_ignore_ascii_case(hostname)).then_some(ip)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_utf8_bytes_do_not_affect_other_lines() {
        let text =
            b"10.0.0.1 app # B\xfcro\n\xfcber 10.0.0.2 app\n10.0.0.3 m\xfcnchen app\r\n::1 App";
        let expected = ["10.0.0.1", "10.0.0.3", "::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        assert_eq!(find_addresses(text, "app"), expected);
        assert_eq!(find_addresses(text, "app."), expected);
    }
}
