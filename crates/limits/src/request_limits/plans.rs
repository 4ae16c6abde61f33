//! Keys and quotas that depend on verified attributes of a request.

use std::borrow::Cow;
use std::sync::Arc;

use super::OverrideQuota;

/// Maximum number of plans of one limit. Each plan has a table that counts every request.
pub const MAX_PLANS: usize = 32;

/// An attribute of an authenticated request, which the client cannot choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanSource {
    /// The claim with this path in the verified token.
    Claim(Box<str>),
    /// The header with this name in the auth service's response.
    AuthHeader(Box<str>),
}

/// The plans of one limit.
#[derive(Clone, Debug, PartialEq)]
pub struct Plans {
    /// The attribute that names a request's plan.
    pub source: PlanSource,
    /// Each plan's name and quota, the most generous first. An exempt plan has no quota.
    pub quotas: Vec<(Box<str>, Option<Arc<OverrideQuota>>)>,
}

/// The verified attributes of an authenticated request.
pub trait Principal {
    /// The key that the request counts under: the value of `claim`, or else the user's name.
    fn key(&self, claim: Option<&str>) -> Option<Cow<'_, str>>;

    /// Whether the principal has `claim`, but has not proven that the value is its own.
    fn withholds(&self, _claim: &str) -> bool {
        false
    }

    /// Whether `source` has the value `plan`, or is a list that contains it.
    fn has_plan(&self, source: &PlanSource, plan: &str) -> bool;
}

/// Identifies a plan within its limit. The default stands for the limit's own quota. The highest bit
/// marks a request that its plan or an override exempts, whose cost is still measured for billing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlanIndex(u8);

impl PlanSource {
    /// Whether this is the auth service's header `name`.
    pub fn is_auth_header(&self, name: &str) -> bool {
        matches!(self, PlanSource::AuthHeader(header) if header.eq_ignore_ascii_case(name))
    }
}

impl PlanIndex {
    const UNLIMITED: u8 = 1 << 7;

    pub(super) fn mark_unlimited(&mut self) {
        self.0 |= Self::UNLIMITED;
    }

    pub(super) fn is_unlimited(self) -> bool {
        self.0 & Self::UNLIMITED != 0
    }

    /// Returns the plan's position in `Plans::quotas`, or `None` for the limit's own quota. The low
    /// 7 bits store the position plus one.
    pub(super) fn position(self) -> Option<usize> {
        usize::from(self.0 & !Self::UNLIMITED).checked_sub(1)
    }
}

impl Plans {
    /// Returns the first plan whose name `matches`. Plans are numbered from 1, and 0 stands for the
    /// limit's own quota.
    pub(super) fn find(&self, matches: impl Fn(&str) -> bool) -> PlanIndex {
        let position = self.quotas.iter().position(|(name, _)| matches(name));
        PlanIndex(position.map_or(0, |position| position as u8 + 1))
    }

    pub(super) fn name(&self, plan: PlanIndex) -> Option<&str> {
        Some(&self.quotas.get(plan.position()?)?.0)
    }

    pub(super) fn is_exempt(&self, plan: PlanIndex) -> bool {
        plan.position().is_some_and(|position| self.quotas[position].1.is_none())
    }
}
