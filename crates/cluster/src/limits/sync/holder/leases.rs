//! The holder's side of the leases of slow limits: follows each owner's recall log, and lets the
//! workers use their leases only while it is sure to know all recalls.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::{LeaseGrant, UsageSource};

use super::Holder;
use super::claims::max_leased_wait;
use super::open_claims::Claims;
use crate::limits::LimitedKey;
use crate::limits::sync::context::Context;
use crate::limits::sync::tables::OwnerTables;
use crate::wire::usage::{MAX_RECALLS, RecallProgress, Recalls};

/// This node's knowledge of the leases of slow limits.
#[derive(Debug, Default)]
pub(super) struct HeldLeases {
    /// The current term of each owner, including this node.
    terms: BTreeMap<Actor, Term>,
    /// Set while the workers may use the leases.
    open_since: Option<Instant>,
    /// The basis of the terms under which the leases were opened.
    open_basis: u64,
    /// The leases stay closed until then, because this process is about to be suspended.
    suspended_until: Option<Instant>,
    /// When this node must collect the tokens that the workers have spent.
    collect_at: Option<Instant>,
}

#[derive(Debug)]
struct Term {
    number: u32,
    basis: u64,
    received: u32,
    is_granted: bool,
    /// The tokens that were spent before this term have been reported.
    is_confirmed: bool,
    /// The recalled keys whose last tokens the owner may lack, each with its position in the log.
    unreported: VecDeque<(u32, LimitedKey)>,
}

impl Holder {
    /// Whether the workers may use the leases of slow limits.
    pub(in crate::limits::sync) fn has_open_leases(&self) -> bool {
        self.leases.open_since.is_some()
    }

    /// Whether this node remembers a term of `owner`.
    pub(in crate::limits::sync) fn knows_term(&self, owner: Actor) -> bool {
        self.leases.terms.contains_key(&owner)
    }

    /// Whether all members have announced a term with the same members and limits as this node.
    pub(in crate::limits::sync) fn members_agree(&self, tables: &OwnerTables) -> bool {
        self.all_terms(tables, |_| true)
    }

    pub(in crate::limits::sync) fn retain_terms(&mut self, is_running: impl Fn(Actor) -> bool) {
        self.leases.terms.retain(|owner, _| is_running(*owner));
    }

    /// Applies a part of the recall log of `from`, which may be this node.
    pub(in crate::limits::sync) fn receive_recalls(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        (from, recalls): (Actor, &Recalls),
        usage: &dyn UsageSource,
    ) -> RecallProgress {
        let Recalls { term: number, basis, after, grants_leases, .. } = *recalls;
        if after == 0 && self.leases.terms.get(&from).is_none_or(|term| term.number < number) {
            let term = Term {
                number,
                basis,
                received: 0,
                is_granted: false,
                is_confirmed: false,
                unreported: VecDeque::new(),
            };
            self.leases.terms.insert(from, term);
            self.close_leases(cx, now, usage);
        }
        let Some(mut term) = self.leases.terms.remove(&from) else {
            return RecallProgress::default();
        };
        let mut progress = RecallProgress::default();
        if term.number == number && after <= term.received {
            let new_rows =
                recalls.rows.iter().take(MAX_RECALLS).skip((term.received - after) as usize);
            let mut keys = Vec::new();
            for row in new_rows {
                let key = (LimitId(row.limit), KeyHash::from_be_bytes(row.key));
                cx.levels.recall_lease(now, key, row.ttl_secs);
                term.received = term.received.saturating_add(1);
                keys.push((term.received, key));
            }
            term.is_granted |= grants_leases;
            self.collect_token_outcomes(cx, now, usage);
            term.unreported
                .extend(keys.into_iter().filter(|(_, key)| self.claims.record_recall(*key)));
            progress = term.progress(&self.claims, from);
        }
        self.leases.terms.insert(from, term);
        progress
    }

    /// Opens or closes the leases. They stay open only until `until`, unless this runs again.
    pub(in crate::limits::sync) fn update_leases(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        until: Instant,
        usage: &dyn UsageSource,
    ) {
        if !self.may_use_leases(cx, now) {
            return self.close_leases(cx, now, usage);
        }
        let digest = cx.tables.catalog().map_or(0, |catalog| catalog.lease_digest);
        let since = *self.leases.open_since.get_or_insert(now);
        self.leases.open_basis = cx.tables.lease_basis();
        let nodes = cx.tables.owners().members().len() as u32;
        let level_timeout = max_leased_wait(cx.transport.links.slowest_rtt());
        cx.levels.open_leases(LeaseGrant { digest, nodes, since, until, level_timeout });
    }

    /// Closes the leases until `until`, and reports their tokens.
    pub(in crate::limits::sync) fn suspend_leases(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        until: Instant,
        usage: &dyn UsageSource,
    ) {
        self.leases.suspended_until = Some(until);
        self.close_leases(cx, now, usage);
    }

    /// Reports the tokens of `key` that this node has spent from the leases of a limit and its plans.
    pub(in crate::limits::sync) fn report_leases(
        &mut self,
        tables: &OwnerTables,
        (limit, key): LimitedKey,
    ) {
        let plans = tables.plan_tiers(limit).unwrap_or_default();
        plans.iter().chain([&limit]).for_each(|tier| self.claims.hasten_report((*tier, key)));
    }

    /// Lets the workers spend their leases without waking this thread, as long as no report is due
    /// before its next run. That run is at `next_run` at the latest.
    pub(in crate::limits::sync) fn defer_collection(
        &mut self,
        next_run: Instant,
        usage: &dyn UsageSource,
    ) {
        let next_run = self.claims.next_deadline().map_or(next_run, |at| at.min(next_run));
        self.leases.collect_at = self.has_open_leases().then(|| usage.defer_outcomes(next_run));
    }

    pub(super) fn collect_at(&self) -> Option<Instant> {
        self.leases.collect_at
    }

    fn may_use_leases(&self, cx: &Context<'_>, now: Instant) -> bool {
        // A new term closes the leases, so the terms of open leases need no further check.
        let are_granted =
            self.has_open_leases() && self.leases.open_basis == cx.tables.lease_basis();
        !cx.tables.is_leaving()
            && (are_granted || self.all_terms(cx.tables, |term| term.is_granted))
            && cx.all_members_respond()
            && !cx.catch_up.was_interrupted()
            && !cx.has_unread_resets()
            && self.leases.suspended_until.is_none_or(|until| now >= until)
    }

    /// Whether each member's term has this node's basis, and meets `condition`.
    fn all_terms(&self, tables: &OwnerTables, condition: impl Fn(&Term) -> bool) -> bool {
        let basis = tables.lease_basis();
        tables.owners().members().iter().all(|member| {
            self.leases.terms.get(member).is_some_and(|term| term.basis == basis && condition(term))
        })
    }

    fn close_leases(&mut self, cx: &mut Context<'_>, now: Instant, usage: &dyn UsageSource) {
        if self.leases.open_since.take().is_some() {
            cx.levels.close_leases();
            self.collect_token_outcomes(cx, now, usage);
            self.claims.hasten_all_reports();
        }
    }
}

impl Term {
    /// How far this node has got with the log of `owner`.
    fn progress(&mut self, claims: &Claims, owner: Actor) -> RecallProgress {
        self.is_confirmed = self.is_confirmed || !claims.owe_leased_tokens();
        while self
            .unreported
            .pop_front_if(|(_, key)| !claims.owes_leased_tokens(*key, owner))
            .is_some()
        {}
        let confirmed = self.unreported.front().map_or(self.received, |(position, _)| position - 1);
        RecallProgress {
            received: Some(self.received),
            confirmed: self.is_confirmed.then_some(confirmed),
        }
    }
}
