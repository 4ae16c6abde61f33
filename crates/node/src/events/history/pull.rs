//! Fetches the records that a peer has and this node lacks. The peer keeps no state, and a missing
//! record costs at most one call for each level of [`Span`].

use serde::{Deserialize, Serialize};

use super::record::{Key, Record, parse_lines};
use super::set::{RecordSet, expiry_cutoff};
use super::spans::{Span, Summary};

/// A span with up to this many records is sent without being divided further.
const MAX_UNDIVIDED_RECORDS: u32 = 32;
/// The size of the lines in one response. With escapes, they still fit into one peer call.
const PAGE_BYTES: usize = 256 << 10;

/// Requests the differences in one span. The field names are a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PullRequest {
    span: Span,
    /// The sender's summary of the span.
    known: Summary,
    /// The last record of the previous page.
    after: Option<Key>,
}

/// The response to a [`PullRequest`]. It is empty if the summaries are equal. The field names are a
/// wire format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PullResponse {
    parts: Vec<(Span, Summary)>,
    lines: Vec<String>,
    /// The span has further records after this one.
    continues_after: Option<Key>,
}

/// The spans that remain to be compared with one peer.
pub(super) struct Pull(Vec<(Span, Option<Key>)>);

impl Pull {
    pub(super) fn new() -> Self {
        Pull(vec![(Span::ROOT, None)])
    }

    /// Returns `None` once the pull is complete.
    pub(super) fn next_request(&mut self, local: &RecordSet) -> Option<PullRequest> {
        let (span, after) = self.0.pop()?;
        Some(PullRequest { span, known: local.summaries.of(span), after })
    }

    /// Plans the requests that follow from `response`.
    pub(super) fn receive(
        &mut self,
        request: PullRequest,
        response: &PullResponse,
        local: &RecordSet,
        now_ms: u64,
    ) {
        // Each request must descend or advance, so that a faulty peer cannot cause a loop.
        for (span, summary) in &response.parts {
            let is_part = request.span.parts().is_some_and(|parts| parts.contains(span));
            let has_expired = *span.times().end() < expiry_cutoff(now_ms);
            if is_part && !has_expired && local.summaries.of(*span) != *summary {
                self.0.push((*span, None));
            }
        }
        if response.continues_after > request.after {
            self.0.push((request.span, response.continues_after));
        }
    }
}

impl PullRequest {
    pub(super) fn respond(self, local: &RecordSet) -> PullResponse {
        let (summary, mut response) = (local.summaries.of(self.span), PullResponse::default());
        if summary == self.known {
            return response;
        }
        let lacks_all = self.known.count == 0 || self.after.is_some();
        if let Some(parts) = self.span.parts()
            && !lacks_all
            && summary.count > MAX_UNDIVIDED_RECORDS
        {
            response.parts = local.summaries.list(parts);
            return response;
        }
        let mut size = 0;
        for record in local.range(self.span.times(), self.after) {
            response.lines.push(record.line().to_owned());
            size += record.line().len();
            if size >= PAGE_BYTES {
                response.continues_after = Some(record.key);
                break;
            }
        }
        response
    }
}

impl PullResponse {
    pub(super) fn records(&self) -> Vec<Record> {
        parse_lines(&self.lines)
    }

    /// Whether the peer has more records than fit into one response.
    pub(super) fn is_backlog(&self) -> bool {
        self.continues_after.is_some()
    }
}
