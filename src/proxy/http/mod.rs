//! The HTTP proxy: reads requests from a client connection, and serves each of them.
//!
//! ```text
//!   client (HTTP/1), h2 ─ request::RequestReader ─▶ Request ─▶ exchange::run
//!                           route, Filter::on_headers            │ Filter::on_request
//!                                                                ├─ forward ─ fetch ─▶ backend
//!                           respond::send_response ◀─────────────┘ or a local reply
//!                           Filter::on_response
//! ```
//!
//! An idle connection holds no buffer and no future but its own.

mod auth;
mod bandwidth;
mod client;
mod connection_access;
mod disposition;
mod error;
mod exchange;
mod facts;
mod fault;
mod fetch;
pub mod filter;
mod forward;
mod grpc_call;
mod h2;
mod identity_headers;
mod matches;
mod record;
mod reload;
mod reply;
mod request;
mod respond;
mod route;
mod rule;
mod sticky;
mod stream;
mod texts;
mod timeouts;
mod timer;
mod worker;

pub use auth::{Authenticator, PasswordThreads};
pub(super) use client::{ClientProtocol, HttpClient};
pub(super) use facts::{ClientFacts, ProxyFacts};
pub use fault::HttpFault;
pub use matches::Hidden;
#[cfg(feature = "node")]
pub(crate) use matches::match_plans;
pub use route::{Route, RouteParts};
pub use rule::HttpRule;
pub(super) use texts::RequestTexts;
pub(super) use worker::HttpWorker;
