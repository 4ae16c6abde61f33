//! Fuzz targets for all code that parses external input. A target accepts any bytes. It must not
//! panic, must finish quickly, and must preserve its stated invariants.
//!
//! libFuzzer runs the targets through `fuzz_targets/`. The saved corpus also runs with every `cargo
//! test` (`tests/integration/fuzzed`) as a regression test.

use std::fmt::Debug;

pub mod auth;
pub mod cluster;
pub mod http;
pub mod net;
pub mod operator;

/// A target and its name, which is also the name of its binary and its corpus.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const ALL: [Target; 42] = [
    ("acme", cluster::acme::fuzz),
    ("api_keys", auth::api_keys::fuzz),
    ("bundle", cluster::bundle::fuzz),
    ("codec", cluster::codec::fuzz),
    ("config", operator::config::fuzz),
    ("credentials", auth::credentials::fuzz),
    ("datagram", cluster::datagram::fuzz),
    ("discovery", net::discovery::fuzz),
    ("dns_check", net::dns_check::fuzz),
    ("flows", cluster::flows::fuzz),
    ("grpc", http::grpc::fuzz),
    ("haproxy", operator::haproxy::fuzz),
    ("hello", net::hello::fuzz),
    ("history", cluster::history::fuzz),
    ("http2", http::http2::fuzz),
    ("http3", http::http3::fuzz),
    ("http_cache", http::cache::fuzz),
    ("http_chunked", http::chunked::fuzz),
    ("http_coding", http::coding::fuzz),
    ("http_cookie", http::cookie::fuzz),
    ("http_cost", http::cost::fuzz),
    ("http_path", http::path::fuzz),
    ("http_request", http::request::fuzz),
    ("http_response", http::response::fuzz),
    ("jwks", auth::jwks::fuzz),
    ("jwt", auth::jwt::fuzz),
    ("neighbor", net::neighbor::fuzz),
    ("netfilter", net::netfilter::fuzz),
    ("netlink", net::netlink::fuzz),
    ("networks", operator::networks::fuzz),
    ("nginx", operator::nginx::fuzz),
    ("oidc", auth::oidc::fuzz),
    ("overrides", operator::overrides::fuzz),
    ("proxy_header", net::proxy_header::fuzz),
    ("records", cluster::records::fuzz),
    ("replication", cluster::replication::fuzz),
    ("role_check", net::role_check::fuzz),
    ("state", cluster::state::fuzz),
    ("stream", cluster::stream::fuzz),
    ("trace_context", http::trace_context::fuzz),
    ("usage", cluster::usage::fuzz),
    ("words", operator::words::fuzz),
];

/// Parses `bytes` and as many prefixes as is affordable. Once the parser returns a result (`None`
/// means incomplete), longer input must give the same result.
fn parse_with_prefixes<T: PartialEq + Debug, E: PartialEq + Debug>(
    bytes: &[u8],
    parse: impl Fn(&[u8]) -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    let full_result = parse(bytes);
    let step = 1 + bytes.len() / 512;
    for end in (0..bytes.len()).step_by(step) {
        let prefix_result = parse(&bytes[..end]);
        assert!(
            prefix_result == Ok(None) || prefix_result == full_result,
            "{prefix_result:?} of {end} bytes, then {full_result:?}"
        );
    }
    full_result
}
