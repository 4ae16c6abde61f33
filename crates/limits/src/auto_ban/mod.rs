//! Automatic bans: which responses count against a client, and which network is then banned.

mod sliding_log;

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
pub use sliding_log::SlidingLog;

use super::access::set::NetworkSet;
use super::client_key::client_subnet;
use super::{
    Action, Algorithm, IPV6_PREFIX, LimitKey, LimitPlan, LimitScope, MAX_KEYS, Quota, Sharing,
};
use tidegate_base::common::{LimitId, RuleName};

/// One `auto_ban` entry.
#[derive(Clone, Debug, PartialEq)]
pub struct AutoBanPlan {
    /// Identifies the counters on every node, and across reloads.
    pub id: LimitId,
    /// The name of the rule or route.
    pub name: RuleName,
    /// Inclusive ranges of the statuses that count.
    pub statuses: Vec<(u16, u16)>,
    /// The number of responses within `window` that causes a ban.
    pub count: u32,
    /// The period in which responses are counted.
    pub window: Duration,
    /// How long a ban lasts.
    pub duration: Duration,
    /// IPv6 clients are counted and banned as networks of this prefix length.
    pub ipv6_prefix: u8,
    /// The same for IPv4 clients. `None` counts and bans single addresses.
    pub ipv4_prefix: Option<u8>,
    /// The exemptions of the whole configuration, because a ban applies to every rule.
    pub exemptions: NetworkSet,
}

impl AutoBanPlan {
    /// The network against which a response with `status` to `client` counts, if any.
    pub fn offender(&self, status: u16, client: IpAddr) -> Option<IpNet> {
        if !self.statuses.iter().any(|(from, to)| (*from..=*to).contains(&status)) {
            return None;
        }
        let address = IpNet::from(client.to_canonical());
        let network = client_subnet(client, self.ipv4_prefix, self.ipv6_prefix);
        // If the client shares its network with an exempt address, only the client is banned.
        [network, address].into_iter().find(|candidate| !self.exemptions.overlaps(*candidate))
    }

    /// The cluster-wide limit that rejects a client's `count`-th response in a burst. It never
    /// rejects a client that has fewer in every window. `None` if the first response causes a ban.
    pub fn cluster_limit(&self) -> Option<LimitPlan> {
        let tolerated = f64::from(self.count.saturating_sub(1));
        let quota = Quota::new(tolerated / self.window.as_secs_f64(), tolerated)?;
        Some(LimitPlan {
            id: self.id,
            algorithm: Algorithm::TokenBucket(quota),
            scope: LimitScope::Cluster,
            key: LimitKey::Identity,
            action: Action::Reject,
            ipv6_prefix: IPV6_PREFIX,
            exempt: Vec::new(),
            shadow: false,
            max_keys: MAX_KEYS,
            sharing: Sharing::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offender(exempt: &[&str], status: u16, client: &str) -> Option<String> {
        let exempt: Vec<IpNet> = exempt.iter().map(|net| net.parse().unwrap()).collect();
        let plan = AutoBanPlan {
            id: LimitId(1),
            name: "web".into(),
            statuses: vec![(401, 401), (500, 599)],
            count: 3,
            window: Duration::from_secs(60),
            duration: Duration::from_secs(60),
            ipv6_prefix: 64,
            ipv4_prefix: None,
            exemptions: exempt.into(),
        };
        plan.offender(status, client.parse().unwrap()).map(|network| network.to_string())
    }

    #[test]
    fn only_listed_statuses_count() {
        let counts =
            [200, 401, 403, 599].map(|status| offender(&[], status, "192.0.2.1").is_some());
        assert_eq!(counts, [false, true, false, true]);
    }

    #[test]
    fn ban_never_covers_an_exempt_address() {
        let exempt = ["10.1.0.0/16", "10.0.0.0/8", "::ffff:192.0.2.9/128", "2001:db8:0:1::5/128"];
        for (client, expected) in [
            ("10.2.0.1", None),
            ("::ffff:10.255.255.255", None),
            ("192.0.2.9", None),
            ("11.0.0.0", Some("11.0.0.0/32")),
            ("::ffff:192.0.2.8", Some("192.0.2.8/32")),
            ("64:ff9b::192.0.2.1", Some("64:ff9b::c000:201/128")),
            ("2001:db8:0:1::5", None),
            ("2001:db8:0:1::6", Some("2001:db8:0:1::6/128")),
            ("2001:db8:0:2::6", Some("2001:db8:0:2::/64")),
        ] {
            assert_eq!(offender(&exempt, 401, client).as_deref(), expected, "{client}");
        }
    }
}
