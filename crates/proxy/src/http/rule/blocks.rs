//! The `block` entries of a rule and of its routes at run time.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidegate_http::route::{RequestSet, RequestSets};

use super::HttpRule;
use super::matches::match_plans;
use super::plan_error::HttpPlanError;
use crate::plan::http_plan::{BlockPlan, HttpPlan, RouteMatch};

/// The entries of one rule.
pub(in crate::http) struct Blocks {
    /// The requests of each entry.
    pub(in crate::http) sets: RequestSets,
    pub(in crate::http) entries: Vec<Arc<Block>>,
}

/// The response and the counter of one entry.
pub(in crate::http) struct Block {
    pub(in crate::http) name: String,
    pub(in crate::http) status: u16,
    /// The number of rejected requests. It persists across reloads.
    pub(in crate::http) count: Arc<AtomicU64>,
}

impl Blocks {
    /// Returns `None` if the rule has no entries.
    pub(super) fn new(plan: &HttpPlan) -> Result<Option<Box<Self>>, HttpPlanError> {
        if plan.blocks.is_empty() {
            return Ok(None);
        }
        let (mut sets, mut entries) = (Vec::new(), Vec::new());
        for block in &plan.blocks {
            sets.push(blocked_requests(plan, block)?);
            let (name, status) = (block.name.clone(), block.status);
            entries.push(Arc::new(Block { name, status, count: Arc::default() }));
        }
        Ok(Some(Box::new(Blocks { sets: RequestSets::new(sets), entries })))
    }
}

impl HttpRule {
    /// Continues the counters of the `block` entries that have the same name in the `previous` rule.
    pub fn continue_block_counts(&mut self, previous: &HttpRule) {
        let (Some(blocks), Some(previous)) = (&mut self.blocks, &previous.blocks) else { return };
        let counts: HashMap<_, _> =
            previous.entries.iter().map(|entry| (&entry.name, &entry.count)).collect();
        for entry in blocks.entries.iter_mut().filter_map(Arc::get_mut) {
            if let Some(count) = counts.get(&entry.name) {
                entry.count = Arc::clone(count);
            }
        }
    }

    /// The name of each `block` entry, with the number of requests that it has rejected.
    pub(crate) fn block_counts(&self) -> impl Iterator<Item = (&str, u64)> {
        let entries = self.blocks.iter().flat_map(|blocks| &blocks.entries);
        entries.map(|entry| (entry.name.as_str(), entry.count.load(Relaxed)))
    }
}

fn blocked_requests(plan: &HttpPlan, block: &BlockPlan) -> Result<RequestSet, HttpPlanError> {
    let plans = |matches| match_plans(matches, plan.options.path_matching);
    let all_requests = RouteMatch::default();
    let exceptions = block.unless.as_ref().map(plans).transpose()?.unwrap_or_default();
    Ok(match (&block.matches, plan.scope_of(block)) {
        (Some(matches), Some(scope)) => RequestSet::new(plans(matches)?, exceptions)?
            .within(RequestSet::new(plans(scope)?, Vec::new())?),
        (Some(matches), None) | (None, Some(matches)) => {
            RequestSet::new(plans(matches)?, exceptions)?
        }
        (None, None) => RequestSet::new(plans(&all_requests)?, exceptions)?,
    })
}
