//! The defaults to show for UDP rules and their upstreams.

use tidegate_proxy::RuleSpec;

use super::defaults::ShownDefault;
use crate::file::{File, Mapping, UDP_IDLE_TIMEOUT, Yaml};
use crate::hints::udp_keys::RESTRICTIONS;
use crate::plan::Plan;
use crate::scalars::ConfigScalar as _;

/// The value to show for `key` in the section `field`, or `None` if it is the same as for TCP.
pub(super) fn udp_default(
    key: &str,
    field: &str,
    written: &Mapping,
    plan: &Plan,
) -> Option<ShownDefault> {
    let (owner, section) = field.split_once('.').unwrap_or((field, ""));
    // A key that UDP rejects with any value has no default to show.
    let is_rejected = || {
        let mut keys = RESTRICTIONS.iter().filter(|restriction| restriction.values.is_none());
        keys.any(|restriction| {
            restriction
                .key
                .strip_suffix(key)
                .is_some_and(|rest| rest.trim_end_matches('.') == section)
        })
    };
    let default = match (section, key) {
        ("", "idle_timeout") => ShownDefault::Value(UDP_IDLE_TIMEOUT.0.canonical().into()),
        ("", "udp") => ShownDefault::Value(File::udp_defaults()?),
        ("", "health_check") if !written.contains_key(key) => {
            let pool = &udp_rule(owner, plan)?.pool;
            let owns_pool = pool.upstream.is_none() || owner.starts_with("upstreams");
            let passive = Yaml::Mapping(Mapping::from_iter([("type".into(), "none".into())]));
            return (owns_pool && pool.check.kind.is_none())
                .then_some(ShownDefault::Value(passive));
        }
        // The default check of a UDP rule sends nothing.
        ("health_check", "timeout") if written.is_empty() => ShownDefault::Nothing,
        // Every explicit type differs from the default, if only by silencing a warning.
        ("health_check", "type") if written.contains_key(key) => ShownDefault::Nothing,
        ("" | "health_check", _) if is_rejected() => ShownDefault::Nothing,
        _ => return None,
    };
    // The default applies only if the section belongs to a UDP rule or to its upstream.
    udp_rule(owner, plan).map(|_| default)
}

/// The UDP rule at `owner`, or a UDP rule that uses the upstream at `owner`.
fn udp_rule<'p>(owner: &str, plan: &'p Plan) -> Option<&'p RuleSpec> {
    let (list, index) = owner.strip_suffix(']')?.split_once('[')?;
    let index: usize = index.parse().ok()?;
    match list {
        "rules" => plan.rules.get(index).filter(|rule| rule.udp.is_some()),
        "upstreams" => {
            let name = plan.rules.upstreams.get(index);
            plan.rules.iter().find(|rule| {
                rule.udp.is_some()
                    && rule.default_pools().any(|pool| pool.upstream.as_ref() == name)
            })
        }
        _ => None,
    }
}
