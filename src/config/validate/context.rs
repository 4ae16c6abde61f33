//! The rule context shared by the validation functions.

use crate::base::RuleName;
use crate::config::file;

/// The rule or route whose plan is being built.
#[derive(Clone, Copy)]
pub(super) struct RuleContext<'a> {
    pub(super) rule: &'a file::Rule,
    /// The rule's field in the file.
    pub(super) rule_at: &'a str,
    /// The name that identifies limits and backend health; `rule/route` for a route.
    pub(super) name: &'a RuleName,
    /// The field of the rule or route being validated.
    pub(super) at: &'a str,
    /// Whether there are other nodes to share limits with.
    pub(super) clustered: bool,
}

impl RuleContext<'_> {
    /// The field of `key`.
    pub(super) fn field(&self, key: &str) -> String {
        format!("{}.{key}", self.at)
    }
}
