//! The JSON request bodies of the operator commands.
//!
//! Every backend command can also select a route: `"route": "api"`, or `"api#2"` for its second
//! group. `"upstream": "app"` selects a named upstream instead of a rule.
//!
//! With `"keep_last": true`, `drain`, `remove` and `weight` are rejected if they would leave a rule
//! or route without a usable backend. The default is false.

use serde::Deserialize;

#[cfg(test)]
use crate::schema_types;

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "BanRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct BanBody {
    /// Address or network.
    pub(super) client: String,
    /// Duration from `1s` to one year. Without it, the ban lasts until it is lifted.
    #[serde(rename = "for")]
    pub(super) length: Option<String>,
    /// Also close the live connections.
    #[serde(default)]
    pub(super) cut: bool,
    /// Allow a prefix shorter than /8 for IPv4 or /16 for IPv6.
    #[serde(default)]
    pub(super) wide: bool,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "UnbanRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct UnbanBody {
    /// Address or network.
    pub(super) client: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "UndrainRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct BackendBody {
    /// The backend's name, its `host:port`, `unix:PATH` or `srv:NAME` as configured, or an address
    /// that it resolves to.
    pub(super) backend: String,
    /// Defaults to every rule that has the backend, or to the only rule.
    pub(super) rule: Option<String>,
    /// A route of the rule. `api#2` is the second group of `api`, and an empty string means the
    /// rule's own backends.
    pub(super) route: Option<String>,
    /// A named upstream. It excludes `rule` and `route`.
    pub(super) upstream: Option<String>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "DrainRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct DrainBody {
    /// The backend's name, its `host:port`, `unix:PATH` or `srv:NAME` as configured, or an address
    /// that it resolves to.
    pub(super) backend: String,
    /// Defaults to every rule that has the backend, or to the only rule.
    pub(super) rule: Option<String>,
    /// A route of the rule. `api#2` is the second group of `api`, and an empty string means the
    /// rule's own backends.
    pub(super) route: Option<String>,
    /// A named upstream. It excludes `rule` and `route`.
    pub(super) upstream: Option<String>,
    /// Return 409 instead of taking the last usable backend out of a rule or route.
    #[serde(default)]
    pub(super) keep_last: bool,
    /// Also close the live connections.
    #[serde(default)]
    pub(super) cut: bool,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "RemoveRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct RemoveBody {
    /// The backend's name, its `host:port`, `unix:PATH` or `srv:NAME` as configured, or an address
    /// that it resolves to.
    pub(super) backend: String,
    /// Defaults to every rule that has the backend, or to the only rule.
    pub(super) rule: Option<String>,
    /// A route of the rule. `api#2` is the second group of `api`, and an empty string means the
    /// rule's own backends.
    pub(super) route: Option<String>,
    /// A named upstream. It excludes `rule` and `route`.
    pub(super) upstream: Option<String>,
    /// Return 409 instead of taking the last usable backend out of a rule or route.
    #[serde(default)]
    pub(super) keep_last: bool,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "AddRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct AddBody {
    /// `host:port` or `srv:NAME`. A name or `unix:PATH` only restores a configured backend.
    pub(super) backend: String,
    /// Required unless there is only one rule.
    pub(super) rule: Option<String>,
    /// Defaults to the rule's own backends.
    pub(super) route: Option<String>,
    /// A named upstream. It excludes `rule` and `route`.
    pub(super) upstream: Option<String>,
    #[cfg_attr(test, schemars(with = "Option<schema_types::Weight>"))]
    pub(super) weight: Option<u32>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "WeightRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct WeightBody {
    /// The backend's name, its `host:port`, `unix:PATH` or `srv:NAME` as configured, or an address
    /// that it resolves to.
    pub(super) backend: String,
    /// Defaults to every rule that has the backend, or to the only rule.
    pub(super) rule: Option<String>,
    /// A route of the rule. `api#2` is the second group of `api`, and an empty string means the
    /// rule's own backends.
    pub(super) route: Option<String>,
    /// A named upstream. It excludes `rule` and `route`.
    pub(super) upstream: Option<String>,
    #[cfg_attr(test, schemars(with = "schema_types::Weight"))]
    pub(super) weight: Option<u32>,
    /// Return 409 instead of taking the last usable backend out of a rule or route.
    #[serde(default)]
    pub(super) keep_last: bool,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ForgetRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct ForgetBody {
    /// Name, gossip address or node ID.
    pub(super) node: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "RenewRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct RenewBody {
    /// The name of an ACME certificate.
    pub(super) name: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "DeleteCertificateRequest"))]
#[serde(deny_unknown_fields)]
pub(crate) struct DeleteCertificateBody {
    /// An on-demand name, or the name of a fallback.
    pub(super) name: String,
    /// Delete only the fallback for the name.
    #[serde(default)]
    pub(super) fallback: bool,
}
