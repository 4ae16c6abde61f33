//! The condition of a rule, as a tree of tests.

use std::collections::HashSet;
use std::rc::Rc;

use super::rate_limit::Excess;
use crate::directive::Finding;
use crate::matcher::Matcher;

#[derive(Clone, Debug)]
pub(super) enum Condition {
    Constant(bool),
    Tls,
    Port(u16),
    /// The `Host` header is one of these names.
    Hosts(HashSet<String>),
    /// The server name in a ClientHello that HAProxy does not decrypt.
    ServerName(String),
    Request(Matcher),
    /// The response has one of these statuses.
    Status(Vec<u16>),
    Rate(Excess),
    Untranslated(Finding),
    Not(Rc<Condition>),
    All(Rc<[Condition]>),
    Any(Rc<[Condition]>),
}

impl Condition {
    /// Joins the lines of a named ACL. Their host names form one set, because the ACL is evaluated
    /// once for each of these hosts.
    pub(super) fn from_lines(tests: Vec<Condition>) -> Condition {
        let mut hosts = HashSet::new();
        let mut parts = Vec::new();
        for test in tests {
            match test {
                Condition::Hosts(names) => hosts.extend(names),
                other => parts.push(other),
            }
        }
        if !hosts.is_empty() {
            parts.insert(0, Condition::Hosts(hosts));
        }
        Condition::Any(parts.into())
    }

    /// Calls `visit` with every condition that has no parts.
    pub(super) fn for_each_test(&self, visit: &mut impl FnMut(&Condition)) {
        match self {
            Condition::Not(inner) => inner.for_each_test(visit),
            Condition::All(parts) | Condition::Any(parts) => {
                parts.iter().for_each(|part| part.for_each_test(visit))
            }
            test => visit(test),
        }
    }

    /// Evaluates a condition that depends only on the status. Returns `None` for any other.
    pub(super) fn for_status(&self, status: u16) -> Option<bool> {
        match self {
            Condition::Status(statuses) => Some(statuses.contains(&status)),
            Condition::Not(inner) => Some(!inner.for_status(status)?),
            Condition::All(parts) => {
                parts.iter().try_fold(true, |all, part| Some(part.for_status(status)? && all))
            }
            Condition::Any(parts) => {
                parts.iter().try_fold(false, |any, part| Some(part.for_status(status)? || any))
            }
            _ => None,
        }
    }

    /// Returns the rest of a condition that requires `test` to fail, or `None` if it does not.
    pub(super) fn without_negation_of(&self, test: &Matcher) -> Option<Condition> {
        match self {
            Condition::Not(inner) => {
                let (same, rest): (Vec<_>, Vec<_>) =
                    inner.alternatives().into_iter().cloned().partition(|part| part.is(test));
                (!same.is_empty()).then(|| Condition::Not(Condition::Any(rest.into()).into()))
            }
            Condition::All(parts) => {
                let mut parts = parts.to_vec();
                let (index, rest) = (0..parts.len())
                    .find_map(|index| Some((index, parts[index].without_negation_of(test)?)))?;
                parts[index] = rest;
                Some(Condition::All(parts.into()))
            }
            Condition::Any(parts) if parts.len() == 1 => parts[0].without_negation_of(test),
            _ => None,
        }
    }

    /// Whether the condition consists only of `test`.
    pub(super) fn is(&self, test: &Matcher) -> bool {
        matches!(self.alternatives()[..], [Condition::Request(only)] if only == test)
    }

    /// Returns the tests of a condition that is a plain list of alternatives.
    pub(super) fn alternatives(&self) -> Vec<&Condition> {
        match self {
            Condition::Any(parts) => parts.iter().flat_map(Condition::alternatives).collect(),
            Condition::All(parts) if parts.len() == 1 => parts[0].alternatives(),
            other => vec![other],
        }
    }
}
