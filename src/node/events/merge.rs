//! Merges the events of all nodes into one chronological list. An event that several nodes observed
//! appears once, with all their names.

use std::collections::HashMap;

use super::cursor::Delivered;
use super::{Cursor, MERGE_WINDOW_MS, NodeEvent, NodeEvents};
use crate::admin::api_types::{Event, Events, FromNodes};
use crate::base::{stable_hash, time};

/// One event and the nodes that observed it.
struct Group<'a> {
    first: &'a NodeEvent,
    ring: u64,
    seen_by: Vec<&'a str>,
    /// The follower has already received it from one of the nodes.
    known: bool,
    /// At least one node observed it long enough ago for the others to catch up.
    settled: bool,
}

/// Merges `responses`, read at `now_ms`, into the events for a follower at `cursor`.
pub(in crate::node) fn merge(
    responses: &FromNodes<NodeEvents>,
    cursor: &Cursor,
    now_ms: u64,
) -> Events {
    let mut all: Vec<(&str, &NodeEvents, &NodeEvent)> = Vec::new();
    for node in &responses.nodes {
        let events = node.answer.events.iter().chain(&node.answer.new);
        all.extend(events.map(|event| (&*node.node, &node.answer, event)));
    }
    all.sort_by_key(|(node, _, event)| (event.unix_ms, *node, event.number));

    let mut groups: Vec<Group<'_>> = Vec::new();
    let mut by_subject: HashMap<(&str, &str), Vec<usize>> = HashMap::new();
    for (node, of, event) in all {
        let (known, settled) = (event.number <= of.known, event.number <= of.last);
        let same = by_subject.entry((&event.kind, &event.subject)).or_default();
        // A repeat from the same node is a separate event.
        let apart = |at: usize| event.unix_ms - groups[at].first.unix_ms;
        let near = same.partition_point(|at| apart(*at) > MERGE_WINDOW_MS);
        let seen = same[near..].iter().copied().find(|at| !groups[*at].seen_by.contains(&node));
        match seen {
            Some(at) => {
                groups[at].seen_by.push(node);
                groups[at].known |= known;
                groups[at].settled |= settled;
            }
            None => {
                same.push(groups.len());
                let (ring, seen_by) = (of.ring, vec![node]);
                groups.push(Group { first: event, ring, seen_by, known, settled });
            }
        }
    }

    groups.retain(|group| {
        group.settled && !group.known && !delivered_by_absent_node(group, responses, cursor)
    });
    let delivered = groups.iter().map(|group| Delivered {
        ring: group.ring,
        unix_ms: group.first.unix_ms,
        hash: hash(group.first),
    });
    let delivered = delivered.collect();
    let read = responses.nodes.iter().map(|node| (node.answer.ring, node.answer.last));
    Events {
        next: cursor.advanced(now_ms, read, delivered).to_string(),
        events: groups.into_iter().map(shown).collect(),
        left_off: responses.nodes.iter().map(|node| node.answer.left_off).sum(),
        missing: responses.missing.clone(),
    }
}

/// Whether the follower already received this event from a node that no longer responds.
fn delivered_by_absent_node(
    group: &Group<'_>,
    responses: &FromNodes<NodeEvents>,
    cursor: &Cursor,
) -> bool {
    // A node's event about itself is never a duplicate: after a restart, it is a new event.
    let about_itself = group.seen_by == [&*group.first.subject];
    !about_itself
        && cursor.delivered.iter().any(|delivered| {
            delivered.hash == hash(group.first)
                && delivered.unix_ms.abs_diff(group.first.unix_ms) <= MERGE_WINDOW_MS
                && responses.nodes.iter().all(|node| node.answer.ring != delivered.ring)
        })
}

/// A short hash of the kind and subject that is equal on every node.
fn hash(event: &NodeEvent) -> u64 {
    stable_hash(0, format!("{} {}", event.kind, event.subject).as_bytes()) >> 32
}

fn shown(group: Group<'_>) -> Event {
    let Group { first, ring, mut seen_by, .. } = group;
    let node = seen_by[0].to_owned();
    seen_by.sort_unstable();
    Event {
        id: format!("{ring:x}.{:x}", first.number),
        time: time::rfc3339(first.unix_ms),
        node,
        seen_by: seen_by.into_iter().map(str::to_owned).collect(),
        kind: first.kind.clone(),
        subject: first.subject.clone(),
        text: first.text.clone(),
    }
}
