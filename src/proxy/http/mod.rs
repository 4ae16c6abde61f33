//! Requests of HTTP/1.x, by a loop of our own over `crate::http`, which reads and writes heads.
//!
//! ```text
//!   HttpClient::serve ── next_request ─▶ Request ─▶ Exchange::run ─▶ After
//!        ▲ one connection                 │ route, what goes on        │ answer passed on
//!        └──────────────────── the next request ──────────────────────┘
//! ```
//!
//! A connection at rest holds no buffer and no future but its own.

mod access;
mod auth;
mod bandwidth;
mod call;
mod chunks;
mod client;
mod coded;
mod exchange;
mod facts;
mod fault;
mod h2;
mod identity_headers;
mod matches;
mod own;
mod protection;
mod record;
mod reload;
mod request;
mod rule;
mod sticky;
mod texts;
mod timer;
mod upload;
mod worker;

pub use auth::{Authenticator, PasswordThreads};
pub(super) use client::{ClientProtocol, HttpClient};
pub(super) use facts::{ClientFacts, ProxyFacts};
pub use fault::HttpFault;
pub use matches::Hidden;
#[cfg(feature = "node")]
pub(crate) use matches::match_plans;
pub use rule::{HttpRule, Route, RouteParts};
pub(super) use texts::RequestTexts;
pub(super) use worker::HttpWorker;
