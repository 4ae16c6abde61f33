//! Finds the rules that can apply to a host, so that a site does not run the rules of all others.

use std::collections::HashMap;

use super::actions::{Action, Rule};
use super::condition::Condition;

/// Positions in the request rules of a frontend.
#[derive(Default)]
pub(super) struct HostIndex<'a> {
    by_host: HashMap<&'a str, Vec<usize>>,
    for_all_hosts: Vec<usize>,
}

impl<'a> HostIndex<'a> {
    /// Indexes `rules` by the hosts that their conditions require. After a rule that edits `Host`,
    /// the original host is no longer conclusive, so later rules are listed for all hosts.
    pub(super) fn new(rules: &'a [Rule<'_>]) -> HostIndex<'a> {
        let mut index = HostIndex::default();
        let mut is_host_edited = false;
        for (position, rule) in rules.iter().enumerate() {
            match required_hosts(&rule.condition) {
                Some(hosts) if !is_host_edited => {
                    for host in hosts {
                        index.by_host.entry(host).or_default().push(position);
                    }
                }
                _ => index.for_all_hosts.push(position),
            }
            if let Action::EditHeader(name, _) = &rule.action {
                is_host_edited |= name.eq_ignore_ascii_case("host");
            }
        }
        index
    }

    /// Lists the rules for `host` in their order. `None` stands for the hosts that no ACL names.
    pub(super) fn positions(&self, host: Option<&str>) -> Vec<usize> {
        let mut positions = self.for_all_hosts.clone();
        if let Some(own) = host.and_then(|host| self.by_host.get(host)) {
            positions.extend(own);
        }
        positions.sort_unstable();
        positions.dedup();
        positions
    }
}

/// Returns the only hosts for which a condition can be true, or `None` if any host can meet it.
fn required_hosts(condition: &Condition) -> Option<Vec<&str>> {
    match condition {
        Condition::Hosts(hosts) => Some(hosts.iter().map(String::as_str).collect()),
        Condition::All(parts) => parts.iter().find_map(required_hosts),
        Condition::Any(parts) => {
            let lists: Vec<Vec<&str>> = parts.iter().map(required_hosts).collect::<Option<_>>()?;
            Some(lists.concat())
        }
        _ => None,
    }
}
