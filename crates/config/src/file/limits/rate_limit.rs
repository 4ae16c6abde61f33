//! The `rate_limit:` and `shared_limits:` sections.

use std::collections::BTreeMap;

use super::plans::{PLAN_SOURCE, PLANS, WrittenPlans};
use crate::error::{Problem, quote};
use crate::file::*;
use crate::scalars::Window;
use crate::schema::parsers::non_empty;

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
        window: Option<Scalar<Window>> => optional(WINDOW);
        scope: Option<Scope> => optional(Scope::KIND);
        key: LimitKey = LimitKey::Client => optional(LimitKey::KIND);
        consistency: Consistency = Consistency::Auto => optional(Consistency::KIND);
        on_partition: OnPartition = OnPartition::Full => guard(OnPartition::KIND, FULL_RATE);
        on_isolated: OnIsolated = OnIsolated::LocalFull => guard(OnIsolated::KIND, FULL_RATE);
        action: Action = Action::Reject => optional(Action::KIND);
        status: Option<u16> => optional(Int(400, 599));
        delay_queue: Option<u32> => optional(COUNT);
        delay_max: Option<Scalar<Duration>> => optional(TIMEOUT);
        ipv4_prefix: Option<u8> => optional(Int(1, 32));
        ipv6_prefix: u8 = tidegate_limits::IPV6_PREFIX => optional(Int(1, 128));
        exempt: NetworkEntries => optional(NETWORKS);
        shadow: bool => optional(Bool);
        max_keys: u32 = tidegate_limits::MAX_KEYS => optional(Int(1, 1 << 26));
        headers: bool => optional(Bool);
        charge: Option<Charge> => guard(Section(Charge::KEYS), "requests are counted instead of their cost");
        overrides: Items<LimitOverride> => optional(List(&Section(LimitOverride::KEYS)));
        overrides_file: Option<PathBuf> => optional(PATH);
        plan: Option<String> => optional(PLAN_SOURCE);
        plans: WrittenPlans => optional(PLANS);
    }
}

section! {
    /// An item of `overrides:`. The schema check also accepts a mapping from keys to items.
    struct LimitOverride {
        key: Option<String> => required(Kind::Secret(non_empty));
        limit: Option<u32> => optional(COUNT_OR_NONE);
        window: Option<Scalar<Window>> => optional(WINDOW);
        requests_per_second: Option<f64> => optional(Kind::Rate);
        burst: Option<u32> => optional(COUNT);
        exempt: bool => optional(Bool);
    }
}

/// The limits of `shared_limits:` by name. A rejected or disabled limit is `None`.
pub(crate) type SharedLimits = BTreeMap<String, Option<RateLimit>>;

pub(in crate::file) const SHARED_LIMITS: Kind =
    Kind::Map(shared_limit_name, &Section(RateLimit::KEYS));

/// Checks the name of a shared limit. It starts with a letter, because `rule#2` already names the
/// second limit of a rule.
pub(in crate::file) fn shared_limit_name(text: &str) -> Result<(), Problem> {
    let is_valid = text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.len() <= 64
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let hint = "write up to 64 letters, digits, `-` and `_`, starting with a letter";
    let problem = || Problem::new(format!("{} is not a valid limit name", quote(text)), hint);
    is_valid.then_some(()).ok_or_else(problem)
}

const FULL_RATE: &str = "each side of a network partition allows the full rate";

impl RateLimit {
    /// The prefix length of the IPv4 subnets that count as one client, if there are any.
    pub(crate) fn subnet_length(&self) -> Option<u8> {
        if self.key == LimitKey::Rule {
            return None;
        }
        self.ipv4_prefix.filter(|length| *length < 32)
    }

    /// Moves `connections_per_second` to `requests_per_second`, unless both are set.
    pub(crate) fn normalize(&mut self) {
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
