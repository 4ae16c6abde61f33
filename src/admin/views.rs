//! Views are the read-only endpoints that describe a node's current state. With `?nodes=all`, a
//! node also collects the view from its peers.

use serde::{Deserialize, Serialize};

/// A view. The variant names are part of the protocol between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum View {
    /// [`super::api_types::Status`].
    Status,
    /// [`super::api_types::Members`].
    Members,
    /// [`super::api_types::Rules`].
    Rules,
    /// [`super::api_types::Backends`].
    Backends,
    /// [`super::api_types::Limits`].
    Limits,
    /// [`super::api_types::Bans`].
    Bans,
    /// [`super::api_types::FloatingIps`].
    Ips,
    /// [`super::api_types::Certificates`].
    Certificates,
}

impl View {
    /// The view at `path`.
    pub fn from_path(path: &str) -> Option<View> {
        Some(match path {
            "/api/v1/status" => View::Status,
            "/api/v1/members" => View::Members,
            "/api/v1/rules" => View::Rules,
            "/api/v1/backends" => View::Backends,
            "/api/v1/limits" => View::Limits,
            "/api/v1/bans" => View::Bans,
            "/api/v1/ips" => View::Ips,
            "/api/v1/certificates" => View::Certificates,
            _ => return None,
        })
    }
}
