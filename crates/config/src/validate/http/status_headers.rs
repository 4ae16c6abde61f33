//! Validation of `response_headers.by_status`.
//!
//! The entries are combined in advance, so that a response needs only one set of edits.

use std::collections::BTreeMap;

use tidegate_proxy::plan::http_plan::{HeaderEdits, StatusEdits};

use super::headers;
use crate::file;
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

const KEY: &str = "response_headers.by_status";
/// Maximum number of entries in one rule or route.
const MAX_ENTRIES: usize = 100;

/// Builds the edits for each status that `config` or an `inherited` entry names. `unconditional`
/// has the merged edits that all other statuses get.
pub(super) fn plan(
    config: &file::Headers,
    inherited: &[StatusEdits],
    unconditional: &HeaderEdits,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<StatusEdits> {
    let mut base = inherited.to_vec();
    for entry in &mut base {
        let own = headers::convert(&config.set, &config.add, &config.remove);
        entry.edits = headers::merge(&entry.edits, &own);
    }
    if config.by_status.is_empty() {
        return base;
    }
    if config.by_status.len() > MAX_ENTRIES {
        let message = format!("has {} entries", config.by_status.len());
        diagnostics.error(&context.field(KEY), message, format!("keep at most {MAX_ENTRIES}"));
        return base;
    }
    let mut entries = Vec::new();
    for (index, entry) in config.by_status.iter().enumerate() {
        let Some(entry) = entry else { continue };
        let ranges = entry.status.iter().flatten().flat_map(|list| &list.0.0);
        let mut statuses: Vec<u16> = ranges.flat_map(|&(from, to)| from..=to).collect();
        statuses.sort_unstable();
        let edits = headers::convert(&entry.set, &entry.add, &entry.remove);
        let edits = headers::checked(edits, &format!("{KEY}[{index}]"), context, diagnostics);
        entries.push(StatusEdits { statuses: statuses.into(), edits });
    }
    combine(&base, unconditional, &entries)
}

/// Applies `entries`, which may overlap, on top of `base`, whose statuses are disjoint.
fn combine(
    base: &[StatusEdits],
    unconditional: &HeaderEdits,
    entries: &[StatusEdits],
) -> Vec<StatusEdits> {
    // Statuses that match the same entries share their edits.
    let mut groups: BTreeMap<(Option<usize>, Vec<usize>), Vec<u16>> = BTreeMap::new();
    for status in 100..600 {
        let applies = |entry: &StatusEdits| entry.statuses.binary_search(&status).is_ok();
        let start = base.iter().position(applies);
        let matching: Vec<_> = (0..entries.len()).filter(|&i| applies(&entries[i])).collect();
        if start.is_some() || !matching.is_empty() {
            groups.entry((start, matching)).or_default().push(status);
        }
    }
    let mut combined = Vec::new();
    for ((start, matching), statuses) in groups {
        let mut edits = start.map_or(unconditional, |index| &base[index].edits).clone();
        for index in matching {
            edits = headers::merge(&edits, &entries[index].edits);
        }
        combined.push(StatusEdits { statuses: statuses.into(), edits });
    }
    combined
}
