//! The response to `tidegate invite`.

use serde::{Deserialize, Serialize};

/// The arguments of `tidegate join` for one new host.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Invitation {
    /// The address of this node's TCP cluster port. No other node accepts the token.
    pub address: String,
    /// The token, which works once and cannot be retrieved again.
    pub token: String,
    /// The expiry time.
    #[cfg_attr(test, schemars(with = "crate::schema_types::Timestamp"))]
    pub expires: String,
}
