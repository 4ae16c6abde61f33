//! The HTTP proxy: reads requests from a client connection, and serves each of them.
//!
//! ```text
//!   downstream ────────── request::RequestReader ─▶ Request ─▶ exchange::run
//!                           route, Filter::on_headers            │ Filter::on_request
//!                                                                ├─ cache, on a miss ─┐
//!                                                                ├─ forward ──────── fetch ─▶ backend
//!                           respond::send_response ◀─────────────┘ or a local reply
//!                           Filter::on_response
//! ```
//!
//! An idle connection holds no buffer. With HTTP/1, it is parked and holds no future either.

mod auth;
mod backend_head;
mod cache;
mod downstream;
mod error;
mod exchange;
mod explain;
mod fetch;
mod filter;
mod forward;
mod meter;
mod mirror;
pub mod oidc;
mod plaintext;
mod record;
mod request;
mod response;
mod route;
mod rule;
mod sticky;
mod stream;
mod trace;
mod worker;

pub use auth::{Authenticator, PasswordThreads};
pub(crate) use cache::accept_peers;
pub(crate) use downstream::client::{ClientProtocol, HttpClient, ParkedClient, Served};
pub(crate) use downstream::client_info::{ClientCertificate, ClientInfo, ProxyProtocolInfo};
pub(crate) use downstream::h3::serve_http3;
pub use error::reason_labels;
pub(crate) use explain::explain_request;
pub(crate) use record::request_strings::RequestStrings;
pub use route::{
    Protections, Route, RouteCache, RouteMirror, RouteParts, RuleCache, maps_to_backend_root,
    opens_backend,
};
pub use rule::HttpRule;
pub use rule::identity_headers::matched_identity_headers;
pub use rule::matches::{
    ShadowedRoute, all_match_plans, capture_patterns, find_shadowed, match_plans,
};
pub use rule::plan_error::HttpPlanError;
pub(crate) use worker::HttpWorker;
