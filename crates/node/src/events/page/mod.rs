//! Builds one response from the nodes' rings and the history.
//!
//! A record has the ring and the sequence number of its event. It therefore joins the events of its
//! ring, unless the ring still has the event, and is then merged like any other report.

use std::collections::{HashMap, HashSet};

use tidegate_admin::api::event_query::EventQuery;
use tidegate_admin::api_types::{Author, Events, NodeResponse, NodeResponses};

use super::history::{Fields, Record, RecordSet};
use super::{Cursor, MERGE_WINDOW_MS, NodeEvent, NodeEvents, RECORDS_ONLY, merge};

/// The number of records after which a response ends. The client continues with its cursor.
const RECORDS_PER_PAGE: usize = 4096;

/// The records for one response.
pub(crate) struct Page {
    records: Vec<Record>,
    /// The time at which the page ends, if more records follow.
    end_ms: Option<u64>,
}

impl Page {
    /// Selects the records that match `query`, and that a client at `cursor` has not seen.
    pub(crate) fn select(
        history: &RecordSet,
        query: &EventQuery,
        cursor: &Cursor,
        now_ms: u64,
    ) -> Page {
        // The overlap with the previous read finds records that have arrived late.
        let read_ms = cursor.since_ms.max(cursor.read_ms.saturating_sub(MERGE_WINDOW_MS));
        let times = read_ms.saturating_add(1)..=query.until_ms(now_ms);
        let matching = history.range(times, None).filter(|record| {
            let Fields { kind, token, address, ring, number, .. } = record.fields();
            let position = cursor.position(ring).max(cursor.position(ring | RECORDS_ONLY));
            query.matches_kind(kind)
                && query.matches_author(token, address)
                && position.is_none_or(|position| position < number)
        });
        if let Some(max) = query.max_changes {
            let records = matching.rev().take(max).cloned().collect();
            return Page { records, end_ms: None };
        }
        let mut records: Vec<Record> = Vec::new();
        for record in matching {
            // The next page starts after a time, so all events up to it must have been released.
            if records.len() >= RECORDS_PER_PAGE
                && let Some(end_ms) = records.last().map(|last| last.key.unix_ms)
                && end_ms < record.key.unix_ms
                && end_ms + MERGE_WINDOW_MS < now_ms
            {
                return Page { records, end_ms: Some(end_ms) };
            }
            records.push(record.clone());
        }
        Page { records, end_ms: None }
    }

    /// Whether the page includes the latest events.
    pub(crate) fn is_last(&self) -> bool {
        self.end_ms.is_none()
    }

    /// Merges the records with the `responses` of the nodes, and applies the filters of `query`.
    pub(crate) fn merge(
        self,
        mut responses: NodeResponses<NodeEvents>,
        query: &EventQuery,
        cursor: &Cursor,
        now_ms: u64,
    ) -> Events {
        let end_ms = self.end_ms.unwrap_or_else(|| query.until_ms(now_ms));
        for NodeResponse { answer, .. } in &mut responses.nodes {
            let delivered = cursor.position(answer.ring | RECORDS_ONLY).unwrap_or(0);
            let is_wanted = |event: &NodeEvent| {
                event.unix_ms <= end_ms && !(event.is_change && event.number <= delivered)
            };
            answer.events.retain(is_wanted);
            answer.new.retain(is_wanted);
        }
        add_records(&mut responses.nodes, &self.records);

        let mut merged = merge(&responses, cursor, now_ms);
        merged.events.retain(|event| query.matches(event));
        if let Some(max) = query.max_changes {
            let mut remaining = merged.events.iter().filter(|event| event.is_change).count();
            merged.events.retain(|event| {
                remaining -= usize::from(event.is_change);
                !event.is_change || remaining < max
            });
        }
        // The rings lose only events that are no changes, and the last page reports them.
        if query.selects_only_changes() || self.end_ms.is_some() {
            merged.left_off = 0;
        }
        if self.end_ms.is_some() {
            (merged.more, merged.next) = (true, Cursor::since(end_ms).to_string());
        }
        merged
    }
}

/// Adds each record to the response of its ring. A ring that has not responded gets a response under
/// its [`RECORDS_ONLY`] ID.
fn add_records(nodes: &mut Vec<NodeResponse<NodeEvents>>, records: &[Record]) {
    let mut indexes: HashMap<u64, usize> = HashMap::new();
    let mut present = HashSet::new();
    for (index, NodeResponse { answer, .. }) in nodes.iter().enumerate() {
        indexes.insert(answer.ring, index);
        present.extend(answer.events.iter().map(|event| (answer.ring, event.number)));
    }
    for fields in records.iter().map(Record::fields) {
        let index = *indexes.entry(fields.ring).or_insert_with(|| {
            let answer = NodeEvents { ring: fields.ring | RECORDS_ONLY, ..NodeEvents::default() };
            nodes.push(NodeResponse { node: fields.node.to_owned(), answer });
            nodes.len() - 1
        });
        let response = &mut nodes[index].answer;
        if response.has_only_records() {
            response.last = response.last.max(fields.number);
        }
        // An event after `last` is still held back, and its ring delivers it later.
        if fields.number <= response.last && !present.contains(&(fields.ring, fields.number)) {
            response.events.push(to_event(fields));
        }
    }
}

fn to_event(fields: Fields<'_>) -> NodeEvent {
    let optional = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let token = optional(fields.token);
    NodeEvent {
        number: fields.number,
        unix_ms: fields.unix_ms,
        kind: fields.kind.to_owned(),
        subject: fields.subject.to_owned(),
        text: fields.text.to_owned(),
        cause: optional(fields.cause),
        author: optional(fields.address).map(|address| Author { token, address }),
        is_change: true,
    }
}

#[cfg(test)]
mod tests;
