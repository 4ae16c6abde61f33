//! The HTTP proxy: reads requests from a client connection, and serves each of them.
//!
//! ```text
//!   client, multiplexed ─ request::RequestReader ─▶ Request ─▶ exchange::run
//!                           route, Filter::on_headers            │ Filter::on_request
//!                                                                ├─ cache, on a miss ─┐
//!                                                                ├─ forward ──────── fetch ─▶ backend
//!                           respond::send_response ◀─────────────┘ or a local reply
//!                           Filter::on_response
//! ```
//!
//! An idle connection holds no buffer. With HTTP/1, it is parked and holds no future either.

mod added_log_fields;
mod auth;
mod backend_head;
mod backend_timings;
mod bandwidth;
mod body_watch;
mod cache;
mod client;
mod client_info;
mod connection_access;
mod disposition;
mod error;
mod exchange;
mod explain;
mod fetch;
pub mod filter;
mod forward;
mod forwarded_client;
mod graceful_close;
mod grpc_call;
mod h2;
mod h3;
mod identity_headers;
mod matches;
mod meter;
mod mirror;
mod multiplexed;
mod plan_error;
mod record;
mod reload;
mod reply;
mod request;
mod request_buffer;
mod request_strings;
mod respond;
mod response_end;
mod route;
mod rule;
mod sticky;
mod stream;
mod timeouts;
mod trace;
mod worker;

pub use auth::{Authenticator, PasswordThreads};
pub(super) use cache::accept_peers;
pub(super) use client::{ClientProtocol, HttpClient, ParkedClient, Served};
pub(super) use client_info::{ClientCertificate, ClientInfo, ProxyProtocolInfo};
pub use error::reason_labels;
pub(super) use explain::explain_request;
pub(super) use h3::serve_http3;
pub use identity_headers::matched_identity_headers;
pub use matches::ShadowedRoute;
pub use matches::{capture_patterns, find_shadowed, match_plans};
pub use plan_error::HttpPlanError;
pub(super) use request_strings::RequestStrings;
pub use route::{Protections, Route, RouteCache, RouteMirror, RouteParts, RuleCache};
pub use rule::HttpRule;
pub(super) use worker::HttpWorker;
