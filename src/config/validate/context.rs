//! The rule context shared by the validation functions.

use crate::base::RuleName;
use crate::config::file;

/// The rule or route whose plan is being built.
#[derive(Clone, Copy)]
pub(super) struct RuleContext<'a> {
    pub(super) rule: &'a file::Rule,
    /// The field path of the rule, such as `rules[0]`.
    pub(super) rule_path: &'a str,
    /// The name that identifies limits and backend health; `rule/route` for a route.
    pub(super) name: &'a RuleName,
    /// The field path of the rule or route being validated, such as `rules[0].routes[1]`.
    pub(super) path: &'a str,
    /// Whether there are other nodes to share limits with.
    pub(super) clustered: bool,
}

impl RuleContext<'_> {
    /// The field path of `key` within this rule or route.
    pub(super) fn field(&self, key: &str) -> String {
        [self.path, ".", key].concat()
    }
}
