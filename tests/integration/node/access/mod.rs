//! Access lists, bans and authentication.

mod access_control;
mod api_keys;
mod auto_bans;
mod credential_store;
mod geoip;
pub(super) mod jwt;
mod key_files;
mod oidc;
mod session_renewal;
mod sign_in;
