//! Routing by server name (SNI) and application protocol (ALPN).

use tidegate_base::common::Endpoint;

/// Selects backends by server name, ALPN protocol, or both.
#[derive(Clone, Debug, PartialEq)]
pub struct TlsRoute {
    /// A lowercase server name. In `*.example.com`, the `*` matches exactly one label. `None`
    /// matches every client, including those that send no SNI.
    pub server_name: Option<String>,
    /// The client must offer one of these ALPN protocols or, with TLS termination, negotiate one.
    /// An empty list matches every client, including those without ALPN.
    pub alpn: Vec<Vec<u8>>,
    /// The route's backends, as configured.
    pub backends: Vec<Endpoint>,
}

/// The kind of name match, most specific first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NameMatch {
    Exact,
    Wildcard,
    Any,
}

impl TlsRoute {
    /// The protocol by which a client without TLS is routed. A configured ALPN name cannot collide
    /// with it, because validation rejects two words.
    pub const NOT_TLS: &'static str = "not TLS";

    /// Whether this is the route for clients that do not use TLS.
    pub fn is_for_plaintext(&self) -> bool {
        self.alpn == [Self::NOT_TLS.as_bytes()]
    }

    /// Whether the server name matches this route, ignoring ALPN.
    pub fn matches_name(&self, name: Option<&str>) -> bool {
        self.name_match(name).is_some()
    }

    /// Returns how the client's SNI `name` matches this route, or `None` if it does not.
    fn name_match(&self, name: Option<&str>) -> Option<NameMatch> {
        let Some(pattern) = self.server_name.as_deref() else { return Some(NameMatch::Any) };
        let name = name?;
        if pattern == name {
            return Some(NameMatch::Exact);
        }
        let parent = name.find('.').map(|dot| &name[dot..]);
        (parent.is_some() && pattern.strip_prefix('*') == parent).then_some(NameMatch::Wildcard)
    }

    fn matches_alpn(&self, offered: &[Vec<u8>]) -> bool {
        self.alpn.is_empty() || self.alpn.iter().any(|pattern| offered.contains(pattern))
    }
}

/// Selects the route for a client's server name and ALPN protocols. Among matching routes, the most
/// specific name wins, then a route that lists a protocol, then the earliest. `None` means that the
/// rule's backends apply.
pub fn route<'a>(
    routes: &'a [TlsRoute],
    name: Option<&str>,
    offered: &[Vec<u8>],
) -> Option<&'a TlsRoute> {
    routes
        .iter()
        .filter(|route| route.matches_alpn(offered))
        .filter_map(|route| Some(((route.name_match(name)?, route.alpn.is_empty()), route)))
        .min_by_key(|(rank, _)| *rank)
        .map(|(_, route)| route)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_routes(specs: &[(Option<&str>, &[&str])]) -> Vec<TlsRoute> {
        let to_route = |(i, (name, alpn)): (usize, &(Option<&str>, &[&str]))| TlsRoute {
            server_name: name.map(str::to_owned),
            alpn: alpn.iter().map(|protocol| protocol.as_bytes().to_vec()).collect(),
            backends: vec![format!("b:{}", i + 1).parse().unwrap()],
        };
        specs.iter().enumerate().map(to_route).collect()
    }

    /// Returns the backend port of the selected route.
    fn selected_port(routes: &[TlsRoute], name: Option<&str>, offered: &[&str]) -> Option<u16> {
        let offered: Vec<_> = offered.iter().map(|name| name.as_bytes().to_vec()).collect();
        route(routes, name, &offered).map(|route| route.backends[0].port)
    }

    #[test]
    fn precedence_is_name_then_alpn_then_order() {
        let routes = build_routes(&[
            (None, &["h2"]),
            (Some("*.example.com"), &[]),
            (Some("*.example.com"), &["h2", "h3"]),
            (Some("a.example.com"), &["h2"]),
            (Some("a.example.com"), &["acme-tls/1", "http/1.1"]),
        ]);
        for (name, offered, expected) in [
            (Some("a.example.com"), &["http/1.1", "h2"][..], Some(4)),
            (Some("a.example.com"), &["http/1.1"], Some(5)),
            (Some("a.example.com"), &["acme-tls/1"], Some(5)),
            (Some("a.example.com"), &[], Some(2)),
            (Some("a.example.com"), &["h3"], Some(3)),
            (Some("b.example.com"), &["h2"], Some(3)),
            (Some("b.example.com"), &["x"], Some(2)),
            (Some("b.a.example.com"), &["x"], None),
            (Some("example.com"), &["h2"], Some(1)),
            (Some("com"), &["h2"], Some(1)),
            (Some("com"), &["h2c"], None),
            (None, &["h2"], Some(1)),
            (None, &[], None),
        ] {
            assert_eq!(selected_port(&routes, name, offered), expected, "{name:?} {offered:?}");
        }
    }

    #[test]
    fn matches_name_ignores_alpn() {
        let routes = build_routes(&[(Some("a.b"), &["h2"]), (Some("*.c.d"), &["h2"])]);
        assert_eq!(selected_port(&routes, Some("a.b"), &["x"]), None);
        let matches = |name| routes.iter().any(|route| route.matches_name(name));
        assert!(matches(Some("a.b")) && matches(Some("x.c.d")));
        assert!(
            !matches(Some("b")) && !matches(Some("c.d")) && !matches(Some("")) && !matches(None)
        );
    }
}
