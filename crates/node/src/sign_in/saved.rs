//! The form in which sign-outs and refreshes pass to the next process.

use serde::{Deserialize, Serialize};
use tidegate_proxy::sessions::SignOut;

/// One record of `sessions.json`, or of an upgrade. The names are a wire format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SavedSession {
    SignOut(SignOut),
    /// An entry of the ledger. It is encrypted like a cookie, because it contains a refresh token.
    Refresh(String),
}
