//! Identifies a route by its listener and its match.
//!
//! The two processes of an upgrade compare these hashes, so the hashed text is a wire format. It
//! looks like `Debug` output because released versions derive it that way, but it must not change
//! when a type does.

use std::net::SocketAddr;

use tidegate_base::common::stable_hash;
use tidegate_http::route::{Condition, Subject, ValueTest};
use tidegate_net::tls::TlsRoute;
use tidegate_proxy::plan::http_plan::{PathMatch, RouteMatch};

/// Hashes a rule's lowest listen address with the text of a match, which is empty for the default
/// route. The text itself is not sent, because it can be long and can contain secrets.
pub(super) fn match_hash(listen: &[SocketAddr], is_udp: bool, match_text: &str) -> u64 {
    let address = optional(listen.iter().min().map(SocketAddr::to_string));
    stable_hash(0, format!("({address}, {is_udp}) {match_text}").as_bytes())
}

/// Encodes the match of an HTTP route.
pub(super) fn http_match_text(matches: &RouteMatch) -> String {
    let RouteMatch { hosts, paths, methods, headers, conditions } = matches;
    format!(
        "RouteMatch {{ hosts: {}, paths: {}, methods: {}, headers: {} }} {}",
        strings(hosts),
        list(paths, path_text),
        strings(methods),
        list(headers, |(name, values)| format!("({}, {})", quoted(name), strings(values))),
        list(conditions, condition_text),
    )
}

/// Encodes the match of a TLS route.
pub(super) fn tls_match_text(route: &TlsRoute) -> String {
    let server_name = optional(route.server_name.as_deref().map(quoted));
    let protocols = list(&route.alpn, |protocol| list(protocol, u8::to_string));
    format!("{server_name} {protocols}")
}

fn path_text(path: &PathMatch) -> String {
    match path {
        PathMatch::Exact(path) => format!("Exact({})", quoted(path)),
        PathMatch::Prefix(prefix) => format!("Prefix({})", quoted(prefix)),
        PathMatch::Regex(regex) => format!("Regex({})", quoted(regex)),
    }
}

fn condition_text(condition: &Condition) -> String {
    let Condition { subject, name, test } = condition;
    let subject = match subject {
        Subject::Header => "Header",
        Subject::Query => "Query",
        Subject::Client => "Client",
    };
    let test = match test {
        ValueTest::OneOf(values) => format!("OneOf({})", strings(values)),
        // `ValueRegex` implements `Debug` by hand, and guarantees that it prints the quoted text.
        ValueTest::Regex(regex) => format!("Regex({regex:?})"),
        ValueTest::Present => "Present".to_owned(),
        ValueTest::Absent => "Absent".to_owned(),
        ValueTest::Within(networks) => format!("Within({})", quoted(networks.label())),
    };
    format!("Condition {{ subject: {subject}, name: {}, test: {test} }}", quoted(name))
}

fn optional(value: Option<String>) -> String {
    match value {
        Some(value) => format!("Some({value})"),
        None => "None".to_owned(),
    }
}

fn list<T>(items: &[T], encode: impl Fn(&T) -> String) -> String {
    let items: Vec<String> = items.iter().map(encode).collect();
    format!("[{}]", items.join(", "))
}

fn strings(values: &[String]) -> String {
    list(values, |value| quoted(value))
}

/// Quotes and escapes `text` exactly as released versions do. It uses `Debug`, because the escaping
/// depends on the standard library's Unicode tables. The tests pin each kind of escape.
fn quoted(text: &str) -> String {
    format!("{text:?}")
}

#[cfg(test)]
mod tests {
    use tidegate_http::route::ValueRegex;

    use super::*;

    #[test]
    fn hash_covers_the_released_bytes() {
        let listen = ["[::1]:53", "10.0.0.1:80"].map(|text| text.parse::<SocketAddr>().unwrap());
        assert_eq!(
            match_hash(&listen, false, "x"),
            stable_hash(0, b"(Some(10.0.0.1:80), false) x")
        );
        assert_eq!(match_hash(&listen[..1], true, ""), stable_hash(0, b"(Some([::1]:53), true) "));
    }

    #[test]
    fn http_match_has_the_released_text() {
        let conditions = [
            (Subject::Query, ValueTest::OneOf(vec!["1".into()])),
            (Subject::Header, ValueTest::Regex(ValueRegex::new(r"\d").unwrap())),
            (Subject::Header, ValueTest::Present),
            (Subject::Query, ValueTest::Absent),
        ]
        .map(|(subject, test)| Condition { subject, name: "v".into(), test });
        let matches = RouteMatch {
            hosts: vec!["a.test".into(), "*.b.test".into()],
            paths: vec![
                PathMatch::Exact("/a".into()),
                PathMatch::Prefix("/b".into()),
                PathMatch::Regex(r"\.c$".into()),
            ],
            methods: vec!["GET".into()],
            headers: vec![("x-a".into(), vec!["1".into(), "\"'\t\u{1}é\u{301}".into()])],
            conditions: conditions.into(),
        };
        let expected = concat!(
            r#"RouteMatch { hosts: ["a.test", "*.b.test"], "#,
            r#"paths: [Exact("/a"), Prefix("/b"), Regex("\\.c$")], methods: ["GET"], "#,
            r#"headers: [("x-a", ["1", "\"'\t\u{1}é\u{301}"])] } "#,
            r#"[Condition { subject: Query, name: "v", test: OneOf(["1"]) }, "#,
            r#"Condition { subject: Header, name: "v", test: Regex("\\d") }, "#,
            r#"Condition { subject: Header, name: "v", test: Present }, "#,
            r#"Condition { subject: Query, name: "v", test: Absent }]"#,
        );
        assert_eq!(http_match_text(&matches), expected);
    }

    #[test]
    fn tls_match_has_the_released_text() {
        let mut route = TlsRoute { server_name: None, alpn: Vec::new(), backends: Vec::new() };
        assert_eq!(tls_match_text(&route), "None []");
        route.server_name = Some("a.test".into());
        route.alpn = vec![b"h2".to_vec(), b"h3".to_vec()];
        assert_eq!(tls_match_text(&route), r#"Some("a.test") [[104, 50], [104, 51]]"#);
    }
}
