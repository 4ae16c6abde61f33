//! The `http:` and `error_pages:` sections.

pub(super) mod api_keys;
pub(super) mod auth;
pub(super) mod block;
pub(super) mod cache;
pub(super) mod compression;
pub(super) mod cors;
pub(super) mod hash_by;
pub(super) mod headers;
pub(super) mod http3;
pub(super) mod jwt;
pub(super) mod mirror;
pub(super) mod oidc;
pub(super) mod retries;
pub(super) mod route;
pub(super) mod sticky;

use std::collections::BTreeMap;

use tidegate_http::uri::path::PathMatching;
use tidegate_proxy::plan::http_plan::HttpOptions;
use tidegate_proxy::upstream;

use super::*;
use crate::schema::parsers::{
    body_buffer_size, error_status, forwarded_header, header_size, opt_in_method,
};

section! {
    /// `http:` of a rule or route. Unset keys use the rule's value or the default.
    struct Http {
        path: Option<PathForm> => optional(PathForm::KIND);
        match_path: Option<MatchPath>
            => guard(MatchPath::KIND, "routes match the normalized path");
        reject_ambiguous: Option<bool> => optional(Bool);
        backend_reuse: Option<BackendReuse> => optional(BackendReuse::KIND);
        backend_protocol: Option<BackendProtocol> => optional(BackendProtocol::KIND);
        /// 0 means unlimited.
        max_body: Option<Scalar<Size>> => optional(Text(any::<Size>));
        /// 0 streams every body.
        request_buffer: Option<Scalar<Size>> => optional(Text(body_buffer_size));
        response_buffer: Option<Scalar<Size>>
            => optional(Text(body_buffer_size));
        header_timeout: Option<Scalar<Duration>> => optional(TIMEOUT);
        request_timeout: Option<Scalar<Duration>> => optional(DURATION);
        first_byte_timeout: Option<Scalar<Duration>> => optional(DURATION);
        idle_timeout: Option<Scalar<Duration>> => optional(DURATION);
        keep_alive: Option<Scalar<Duration>> => optional(DURATION);
        max_streams: Option<u32> => optional(Int(1, 10_000));
        max_header: Option<Scalar<Size>> => optional(Text(header_size));
        allow_methods: Option<Items<String>> => optional(OneOrMore(&Text(opt_in_method)));
        forwarded_headers: Option<Items<String>> => optional(OneOrMore(&Text(forwarded_header)));
    }
}

impl Http {
    /// The keys that apply after routing, which a route can therefore set.
    pub(super) const ROUTE_KEYS: &[Key] = &select(
        Http::KEYS,
        [
            "path",
            "reject_ambiguous",
            "backend_reuse",
            "backend_protocol",
            "max_body",
            "request_buffer",
            "response_buffer",
            "request_timeout",
            "first_byte_timeout",
            "idle_timeout",
            "forwarded_headers",
        ],
    );

    /// The form of the path that routes match, if this is the section of a rule.
    pub(crate) fn path_matching(&self) -> PathMatching {
        match self.match_path {
            None | Some(MatchPath::Normalized) => PathMatching::Normalized,
            Some(MatchPath::Decoded) => PathMatching::Decoded,
        }
    }
}

impl From<HttpOptions> for Http {
    fn from(options: HttpOptions) -> Self {
        let path = if options.normalize_path { PathForm::Normalize } else { PathForm::AsIs };
        let reuse = if options.reuse_backends { BackendReuse::Idle } else { BackendReuse::Never };
        Http {
            path: Some(path),
            match_path: None,
            reject_ambiguous: Some(options.rejects_ambiguous),
            backend_reuse: Some(reuse),
            backend_protocol: Some(BackendProtocol::H1),
            max_body: Some(Scalar(Size(options.max_body.unwrap_or(0)))),
            request_buffer: Some(Scalar(Size(0))),
            response_buffer: None,
            max_header: Some(Scalar(Size(options.max_header as u64))),
            header_timeout: Some(Scalar(options.header_timeout)),
            request_timeout: Some(Scalar(options.request_timeout)),
            first_byte_timeout: Some(Scalar(options.first_byte_timeout)),
            idle_timeout: options.idle_timeout.map(Scalar),
            keep_alive: Some(Scalar(options.keep_alive)),
            max_streams: Some(options.max_streams),
            allow_methods: Some(options.allow_methods.into_iter().map(Some).collect()),
            forwarded_headers: Some(
                options.disclosure.names().map(|name| Some(name.to_owned())).collect(),
            ),
        }
    }
}

keywords! { enum PathForm { AsIs = "as_is", Normalize = "normalize" } }
keywords! { enum MatchPath { Normalized = "normalized", Decoded = "decoded" } }
keywords! { enum BackendReuse { Idle = "idle", Never = "never" } }
keywords! { enum BackendProtocol { H1 = "h1", H2 = "h2", Auto = "auto" } }

impl From<BackendProtocol> for upstream::BackendProtocol {
    fn from(protocol: BackendProtocol) -> Self {
        match protocol {
            BackendProtocol::H1 => upstream::BackendProtocol::Http1,
            BackendProtocol::H2 => upstream::BackendProtocol::Http2,
            BackendProtocol::Auto => upstream::BackendProtocol::Auto,
        }
    }
}

/// `error_pages:`, by status or class.
pub(crate) type ErrorPages = BTreeMap<String, Items<PathBuf>>;

pub(super) const ERROR_PAGES: Kind = Kind::Map(error_status, &OneOrMore(&PATH));

/// Serializes only the status keys of `error_pages`, because file paths may differ between
/// nodes.
pub(super) fn names<S: Serializer>(pages: &ErrorPages, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(pages.keys())
}
