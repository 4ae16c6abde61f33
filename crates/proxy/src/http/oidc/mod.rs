//! Sign-in with OpenID Connect: the authorization code flow, and sessions in encrypted cookies.
//!
//! ```text
//! request ─▶ session cookie? ── valid ─────────▶ check claims ─▶ backend
//!              │              └ refresh is due ─▶ token endpoint ─▶ new cookie, and as above
//!              └ none ─▶ provider's page ─▶ callback ─▶ token endpoint ─▶ cookie ─▶ requested URL
//! ```
//!
//! This module has the protocol and the formats. `filter/auth/oidc` applies them to requests.

mod authorization;
mod claims;
mod client;
pub mod cookies;
mod counters;
mod session;
mod site;
mod store;
#[cfg(test)]
mod tests;
mod token;

pub use authorization::Callback;
pub(super) use authorization::{PendingSignIn, State, route_tag, sign_out_url};
pub(super) use claims::{VERIFICATION_CLAIMS, email_verification};
pub(super) use client::{OidcClient, SignInError};
pub(super) use counters::Event;
pub(crate) use counters::OidcCounters;
pub use session::SessionData;
pub(super) use session::{OpenSession, SessionStatus};
pub(super) use site::{Endpoint, SIGN_OUT_PATH, is_navigation};
pub use site::{Site, is_loopback_host};
pub(super) use store::{WriteError, client_tag};
pub use token::{ProbeResult, check_probe_response, probe_request};
