//! The `rate_limit:` section.

use super::*;
use crate::config::schema::parsers::header_name;
use crate::traffic;

section! {
    struct RateLimit {
        enabled: bool = true => optional(Bool);
        requests_per_second: Option<f64> => optional(Kind::Rate);
        /// The preferred name for `requests_per_second` in a TCP rule. [`RateLimit::normalize`]
        /// moves the value to that field, so that the digest matches on nodes that know only that
        /// name.
        #[serde(skip_serializing)]
        connections_per_second: Option<f64> => optional(Kind::Rate);
        burst: Option<u32> => optional(COUNT);
        kind as "type": Option<LimitKind> => optional(LimitKind::KIND);
        limit: Option<u32> => optional(COUNT);
        window: Option<Scalar<Duration>> => optional(TIMEOUT);
        scope: Option<Scope> => optional(Scope::KIND);
        key: LimitKey = LimitKey::Client => optional(LimitKey::KIND);
        consistency: Consistency = Consistency::Auto => optional(Consistency::KIND);
        on_partition: OnPartition = OnPartition::Full => guard(OnPartition::KIND, FULL_RATE);
        on_isolated: OnIsolated = OnIsolated::LocalFull => guard(OnIsolated::KIND, FULL_RATE);
        action: Action = Action::Reject => optional(Action::KIND);
        status: Option<u16> => optional(Int(400, 599)), omit_if "Option::is_none";
        delay_queue: Option<u32> => optional(COUNT);
        delay_max: Option<Scalar<Duration>> => optional(TIMEOUT);
        ipv6_prefix: u8 = traffic::IPV6_PREFIX => optional(Int(1, 128));
        exempt: Items<Scalar<IpNet>> => optional(NETWORKS);
        shadow: bool => optional(Bool);
        max_keys: u32 = traffic::MAX_KEYS => optional(Int(1, 1 << 26));
        headers: bool => optional(Bool), omit_if "is_false";
    }
}

const FULL_RATE: &str = "each side of a network partition allows the full rate";

impl RateLimit {
    /// Moves `connections_per_second` to `requests_per_second`, unless both are set.
    pub(in crate::config) fn normalize(&mut self) {
        if self.requests_per_second.is_none() {
            self.requests_per_second = self.connections_per_second.take();
        }
    }
}

keywords! {
    enum LimitKind { TokenBucket = "token_bucket", FixedWindow = "fixed_window", None = "none" }
}
keywords! { enum Consistency { Auto = "auto", Optimistic = "optimistic", Strict = "strict" } }
keywords! { enum OnPartition { Full = "full", Proportional = "proportional" } }
keywords! {
    enum OnIsolated { LocalFull = "local_full", LocalShare = "local_share", Deny = "deny" }
}
keywords! { enum Action { Reject = "reject", Drop = "drop", Delay = "delay" } }

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "String", into = "String")]
pub(in crate::config) enum LimitKey {
    Client,
    Rule,
    Identity,
    User,
    /// The value of the header with this lowercase name.
    Header(String),
}

impl LimitKey {
    const KIND: Kind = Words(&[
        Word::Name("client"),
        Word::Name("rule"),
        Word::Name("identity"),
        Word::Name("user"),
        Word::Prefix("header:", "\"header:NAME\"", header_name),
    ]);
}

impl From<String> for LimitKey {
    /// Parses `rate_limit.key`. The schema has already rejected unknown values.
    fn from(text: String) -> Self {
        match text.as_str() {
            "rule" => LimitKey::Rule,
            "identity" => LimitKey::Identity,
            "user" => LimitKey::User,
            other => match other.strip_prefix("header:") {
                Some(name) => LimitKey::Header(name.to_ascii_lowercase()),
                None => LimitKey::Client,
            },
        }
    }
}

impl From<LimitKey> for String {
    fn from(key: LimitKey) -> Self {
        match key {
            LimitKey::Client => "client".to_owned(),
            LimitKey::Rule => "rule".to_owned(),
            LimitKey::Identity => "identity".to_owned(),
            LimitKey::User => "user".to_owned(),
            LimitKey::Header(name) => format!("header:{name}"),
        }
    }
}
