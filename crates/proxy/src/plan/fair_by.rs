//! `fair_by`: the values of a request that identify its client in a fair queue.

use std::sync::Arc;

use tidegate_limits::geoip::GeoAttribute;

/// A key, or a combination of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FairBy {
    /// The name of the key in lists of shed clients.
    pub name: Arc<str>,
    /// Requests belong to one client if all parts are equal.
    pub parts: Vec<FairKey>,
}

/// One part of a [`FairBy`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FairKey {
    /// An IPv4 address or an IPv6 /64.
    Client,
    /// An IPv4 /24 or an IPv6 /48.
    Subnet,
    /// The client's autonomous system or country.
    Geo(GeoAttribute),
    /// The rule that received the request.
    Rule,
    /// The identity in the client certificate.
    Identity,
    /// The authenticated user.
    User,
    /// The claim with this path in a verified token.
    Claim(String),
    /// A lowercase header name, `cookie:NAME` or `query:NAME`.
    Value(String),
}
