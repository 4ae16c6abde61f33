//! Parsing of `/etc/resolv.conf`, as specified in resolv.conf(5).

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use hickory_resolver::proto::rr::Name;
use resolv_conf::{Config, ScopedIp};

/// Name servers, search domains and query options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    /// Name servers in query order.
    pub(super) servers: Vec<SocketAddr>,
    /// The file lists no name server, so `servers` contains only localhost.
    pub(super) no_server_configured: bool,
    pub(super) search_domains: Vec<Name>,
    /// A name with fewer dots is tried with the search domains first.
    pub(super) ndots: usize,
    /// Timeout for one query to one server.
    pub(super) timeout: Duration,
    /// Number of attempts per server.
    pub(super) attempts: usize,
    pub(super) rotate: bool,
    pub(super) tcp_only: bool,
    pub(super) no_ipv6: bool,
    /// Never query a single-label name without a search domain.
    pub(super) no_tld_query: bool,
}

impl Settings {
    /// Parses the file, ignoring invalid lines. `local_domain` is the domain part of the hostname,
    /// which is the default search domain.
    pub(super) fn parse(text: &[u8], local_domain: Option<String>, port: u16) -> Settings {
        // libc ignores an empty `search` line, whereas the parser would treat it as an empty list.
        let lines = text.split(|&byte| byte == b'\n').filter(|line| line.trim_ascii() != b"search");
        let (config, _) = Config::parse_with_errors(&lines.collect::<Vec<_>>().join(&b'\n'));
        let mut servers: Vec<_> =
            config.nameservers.iter().filter_map(|server| server_address(server, port)).collect();
        let no_server_configured = servers.is_empty();
        if no_server_configured {
            servers.push((Ipv4Addr::LOCALHOST, port).into());
        }
        let mut search_domains: Vec<_> = config.get_last_search_or_domain().cloned().collect();
        if config.get_search().is_none() && config.get_domain().is_none() {
            search_domains.extend(local_domain);
        }
        // The bounds match libc.
        Settings {
            servers,
            no_server_configured,
            search_domains: search_domains
                .iter()
                .filter_map(|name| Name::from_str_relaxed(name).ok())
                .collect(),
            ndots: config.ndots.min(15) as usize,
            timeout: Duration::from_secs(config.timeout.clamp(1, 30).into()),
            attempts: config.attempts.clamp(1, 5) as usize,
            rotate: config.rotate,
            tcp_only: config.use_vc,
            no_ipv6: config.no_aaaa,
            no_tld_query: config.no_tld_query,
        }
    }

    /// Returns the fully qualified names to try, in order. The list is empty if `name` is invalid.
    pub(super) fn candidate_names(&self, name: &str) -> Vec<Name> {
        // Relaxed parsing allows underscores, which occur in container names.
        let Ok(name) = Name::from_str_relaxed(name) else { return Vec::new() };
        let mut fqdn = name.clone();
        fqdn.set_fqdn(true);
        // `localhost` is never sent to a server (RFC 6761).
        if name.is_fqdn() || name.is_localhost() {
            return vec![fqdn];
        }
        let dots = name.iter().count().saturating_sub(1);
        let mut names: Vec<Name> = Vec::new();
        // As in resolv.conf(5), a name with enough dots is tried before the search domains.
        if dots >= self.ndots {
            names.push(fqdn.clone());
        }
        for suffix in &self.search_domains {
            if let Ok(suffixed) = name.clone().append_domain(suffix)
                && !names.contains(&suffixed)
            {
                names.push(suffixed);
            }
        }
        let is_excluded_tld = self.no_tld_query && dots == 0;
        if !is_excluded_tld && !names.contains(&fqdn) {
            names.push(fqdn);
        }
        names
    }

    /// Returns the indexes of the servers to try: all servers in order, repeated for each attempt.
    /// `query_count` is the number of earlier queries, which determines the first server with `rotate`.
    pub(super) fn query_order(&self, query_count: usize) -> impl Iterator<Item = usize> + use<> {
        let (servers, first) = (self.servers.len(), if self.rotate { query_count } else { 0 });
        (0..self.attempts * servers).map(move |attempt| first.wrapping_add(attempt) % servers)
    }
}

fn server_address(server: &ScopedIp, port: u16) -> Option<SocketAddr> {
    match server {
        ScopedIp::V4(ip) => Some((*ip, port).into()),
        ScopedIp::V6(ip, None) => Some((*ip, port).into()),
        ScopedIp::V6(ip, Some(interface)) => {
            let scope = interface.parse().ok().or_else(|| interface_index(interface))?;
            Some(SocketAddrV6::new(*ip, port, 0, scope).into())
        }
    }
}

/// Returns `None` if the interface does not exist, in which case the server is skipped.
fn interface_index(name: &str) -> Option<u32> {
    let name = std::ffi::CString::new(name).ok()?;
    // SAFETY: `name` is a valid NUL-terminated string.
    let index = unsafe { libc::if_nametoindex(name.as_ptr()) };
    (index != 0).then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_settings(text: &str) -> Settings {
        Settings::parse(text.as_bytes(), Some("own.test".to_owned()), 53)
    }

    fn candidates_for(text: &str, name: &str) -> Vec<String> {
        parse_settings(text).candidate_names(name).iter().map(Name::to_string).collect()
    }

    #[test]
    fn servers_are_queried_in_file_order_for_each_attempt() {
        let parsed = parse_settings(
            "# ours\nnameserver 10.0.0.2\nnameserver fd00::1 # far\nnameserver fe80::1%lo\n\
             nameserver fe80::1%absent\nnameserver nonsense\noptions timeout:2 attempts:3",
        );
        let servers = ["10.0.0.2:53", "[fd00::1]:53", "[fe80::1%1]:53"];
        assert_eq!(parsed.servers, servers.map(|server| server.parse().unwrap()));
        assert_eq!(parsed.timeout, Duration::from_secs(2));
        assert_eq!(parsed.query_order(7).collect::<Vec<_>>(), [0, 1, 2, 0, 1, 2, 0, 1, 2]);
        let rotated = parse_settings("nameserver 10.0.0.1\nnameserver 10.0.0.2\noptions rotate");
        assert_eq!(rotated.query_order(7).collect::<Vec<_>>(), [1, 0, 1, 0]);
    }

    #[test]
    fn defaults_to_a_name_server_on_localhost() {
        for text in ["", "search lan", "nameserver"] {
            let parsed = parse_settings(text);
            assert_eq!(parsed.servers, ["127.0.0.1:53".parse().unwrap()]);
            assert!(parsed.no_server_configured);
        }
        assert!(!parse_settings("nameserver 127.0.0.1").no_server_configured);
    }

    #[test]
    fn options_are_clamped() {
        let parsed = parse_settings("options timeout:0 attempts:0 ndots:99");
        assert_eq!(
            (parsed.timeout, parsed.attempts, parsed.ndots),
            (Duration::from_secs(1), 1, 15)
        );
    }

    #[test]
    fn last_search_or_domain_line_wins_over_the_local_domain() {
        assert_eq!(
            candidates_for("domain a.test\nsearch b.test c.test", "app"),
            ["app.b.test.", "app.c.test.", "app."]
        );
        assert_eq!(candidates_for("search b.test\ndomain a.test", "app"), ["app.a.test.", "app."]);
        assert_eq!(
            candidates_for("search b.test\nsearch \ndomain", "app"),
            ["app.b.test.", "app."]
        );
        assert_eq!(candidates_for("", "app"), ["app.own.test.", "app."]);
    }

    #[test]
    fn ndots_decides_whether_the_bare_name_is_tried_first() {
        let kubernetes = "search web.svc.cluster.test svc.cluster.test\noptions ndots:5";
        assert_eq!(
            candidates_for(kubernetes, "db.data"),
            ["db.data.web.svc.cluster.test.", "db.data.svc.cluster.test.", "db.data.",]
        );
        assert_eq!(candidates_for(kubernetes, "db.data."), ["db.data."]);
        assert_eq!(candidates_for("search lan", "db.data"), ["db.data.", "db.data.lan."]);
        assert_eq!(candidates_for("search lan", "my_app"), ["my_app.lan.", "my_app."]);
        assert_eq!(candidates_for("search lan\noptions no-tld-query", "db"), ["db.lan."]);
        assert_eq!(candidates_for("search lan", "localhost"), ["localhost."]);
    }

    #[test]
    fn root_search_domain_yields_the_bare_name() {
        assert_eq!(candidates_for("search .", "db"), ["db."]);
        assert_eq!(candidates_for("search . lan", "db"), ["db.", "db.lan."]);
        assert_eq!(candidates_for("search .", "db.data"), ["db.data."]);
    }
}
