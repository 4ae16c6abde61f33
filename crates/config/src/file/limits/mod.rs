//! The `connection_limit:`, `bandwidth_limit:` and `access:` sections.

pub(super) mod auto_ban;
pub(super) mod charge;
pub(super) mod limit_key;
mod plans;
pub(super) mod rate_limit;

use super::*;

keywords! { enum Scope { Cluster = "cluster", Node = "node" } }

/// The `scope` of connection and bandwidth limits, which lists its default first.
pub(super) const SCOPE: Key =
    guard(Words(&[Word::Name("node"), Word::Name("cluster")]), "the limit applies per node");

section! {
    struct ConnectionLimit {
        per_client: Option<u32> => guard(COUNT, "one client can use every connection slot");
        total: Option<u32> => guard(COUNT, NO_CONNECTION_LIMIT);
        /// The request queue of a route.
        queue: Option<RouteQueue> => optional(Section(RouteQueue::KEYS));
        scope: Option<Scope> => SCOPE;
    }
}

section! {
    struct RouteQueue {
        size: u32 => optional(COUNT_OR_NONE);
        timeout: Scalar<Duration> = seconds(1) => optional(TIMEOUT);
    }
}

pub(super) const NO_CONNECTION_LIMIT: &str = "concurrent connections are not limited";

section! {
    struct BandwidthLimit {
        enabled: bool = true => optional(Bool);
        client: Rates => guard(RATES, NO_BANDWIDTH_LIMIT);
        backend: Rates => guard(RATES, NO_BANDWIDTH_LIMIT);
        scope: Option<Scope> => SCOPE;
    }
}

section! {
    struct Rates {
        upload_per_sec: Option<Scalar<Size>> => guard(BYTES, NO_BANDWIDTH_LIMIT);
        download_per_sec: Option<Scalar<Size>> => guard(BYTES, NO_BANDWIDTH_LIMIT);
    }
}

const RATES: Kind = AnyOf(&["upload_per_sec", "download_per_sec"], Rates::KEYS);

pub(super) const NO_BANDWIDTH_LIMIT: &str = "bandwidth is not limited";

section! {
    struct Access {
        allow: NetworkEntries
            => guard(Kind::NonEmptyList(&NETWORK), "every client can connect");
        deny: NetworkEntries => guard(List(&Text(denied_entry)), "no client is blocked");
    }
}
