//! Merges the events of all nodes into one chronological list. An event that several nodes observed
//! appears once, with all their names.

use std::cmp::Reverse;
use std::collections::HashMap;

use tidegate_admin::api_types::{Event, Events, NodeResponses};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{stable_hash, time};

use super::cursor::DeliveredEvent;
use super::{Cursor, MERGE_WINDOW_MS, NodeEvent, NodeEvents, RECORDS_ONLY};

/// The kinds that report a failure, each with the kind that reports the recovery.
const FAILURE_KINDS: [[EventKind; 2]; 4] = [
    [EventKind::BackendDown, EventKind::BackendUp],
    [EventKind::BackendEjected, EventKind::BackendReadmitted],
    [EventKind::CircuitOpened, EventKind::CircuitClosed],
    [EventKind::NodeFailed, EventKind::NodeJoined],
];

/// Maximum number of silent rings that one read adds to a cursor. Most rings in the history belong to
/// processes that have exited, and only the latest ones can still respond.
const MAX_SILENT_RINGS: usize = 16;

/// One event and the nodes that observed it.
struct EventGroup<'a> {
    first: &'a NodeEvent,
    /// The first report that names the cause of the failure.
    with_cause: Option<&'a NodeEvent>,
    ring: u64,
    /// The report that is a change, with its ring and node. Two changes are never the same event.
    change: Option<(u64, &'a str, &'a NodeEvent)>,
    seen_by: Vec<&'a str>,
    /// The follower has already received it from one of the nodes.
    already_delivered: bool,
    /// At least one node observed it long enough ago for the others to catch up.
    released: bool,
}

/// The index of the group of the latest failure or recovery, by kind of failure, subject and node.
type LatestGroups<'a> = HashMap<(EventKind, &'a str, &'a str), usize>;

impl EventGroup<'_> {
    /// Whether `event`, which has the group's kind and subject, can be another report of it.
    fn accepts(&self, node: &str, event: &NodeEvent) -> bool {
        // A repeat from the same node is a separate event.
        if self.seen_by.contains(&node) || (event.is_change && self.change.is_some()) {
            return false;
        }
        if operator_change(self.first) != operator_change(event) {
            return false;
        }
        match (self.with_cause.and_then(|first| first.cause.as_ref()), &event.cause) {
            (Some(known), Some(reported)) => known == reported,
            _ => true,
        }
    }

    /// Whether this group, at `index`, is a failure or recovery that has ended. That is the case
    /// once all of its observers have reported a later change.
    fn has_ended(&self, index: usize, latest: &LatestGroups<'_>) -> bool {
        let Some(kind) = failure_kind(self.first) else { return false };
        let subject = self.first.subject.as_str();
        self.seen_by.iter().all(|node| latest.get(&(kind, subject, *node)) != Some(&index))
    }
}

/// Merges the events that the nodes returned at `now_ms` into one chronological list, for a client
/// that has read up to `cursor`. Reports of the same event by several nodes become one entry.
/// Events that the client already has, or that are still held back for merging, are omitted.
pub(super) fn merge(responses: &NodeResponses<NodeEvents>, cursor: &Cursor, now_ms: u64) -> Events {
    let mut groups = group_events(responses);
    groups.retain(|group| {
        group.released
            && !group.already_delivered
            && !delivered_by_absent_node(group, responses, cursor)
    });
    let delivered = groups.iter().map(|group| DeliveredEvent {
        ring: group.ring,
        unix_ms: group.first.unix_ms,
        hash: event_hash(group.first),
    });
    let delivered = delivered.collect();
    let (mut silent, responding): (Vec<_>, Vec<_>) =
        responses.nodes.iter().map(|node| &node.answer).partition(|ring| ring.has_only_records());
    silent.sort_by_key(|ring| Reverse(ring.events.last().map(|event| event.unix_ms)));
    silent.truncate(MAX_SILENT_RINGS);
    let positions = responding.iter().chain(&silent).map(|ring| (ring.ring, ring.last));
    Events {
        next: cursor.advance(now_ms, positions, delivered).to_string(),
        events: groups.into_iter().map(api_event).collect(),
        left_off: responses.nodes.iter().map(|node| node.answer.left_off).sum(),
        missing: responses.missing.clone(),
        more: false,
    }
}

/// The events of all nodes in chronological order, each with its node's name and response.
fn sorted_events(responses: &NodeResponses<NodeEvents>) -> Vec<(&str, &NodeEvents, &NodeEvent)> {
    let mut all_events: Vec<(&str, &NodeEvents, &NodeEvent)> = Vec::new();
    for node in &responses.nodes {
        let events = node.answer.events.iter().chain(&node.answer.new);
        all_events.extend(events.map(|event| (&*node.node, &node.answer, event)));
    }
    all_events.sort_by_key(|(node, _, event)| (event.unix_ms, *node, event.number));
    all_events
}

/// Combines the reports that describe the same event.
fn group_events(responses: &NodeResponses<NodeEvents>) -> Vec<EventGroup<'_>> {
    let mut groups: Vec<EventGroup<'_>> = Vec::new();
    // The groups that a change has started are listed apart, so that no change searches them.
    let mut by_subject: HashMap<(&str, &str), [Vec<usize>; 2]> = HashMap::new();
    let mut latest = LatestGroups::new();
    for (node, response, event) in sorted_events(responses) {
        let ring = response.ring & !RECORDS_ONLY;
        let [observed, changes] = by_subject.entry((&event.kind, &event.subject)).or_default();
        let find_duplicate = |candidates: &[usize]| {
            let window_start = candidates.partition_point(|&index| {
                event.unix_ms - groups[index].first.unix_ms > MERGE_WINDOW_MS
            });
            candidates[window_start..].iter().copied().find(|&index| {
                groups[index].accepts(node, event) && !groups[index].has_ended(index, &latest)
            })
        };
        let mut duplicate_of = find_duplicate(observed);
        if duplicate_of.is_none() && !event.is_change {
            duplicate_of = find_duplicate(changes);
        }
        let index = duplicate_of.unwrap_or(groups.len());
        if duplicate_of.is_none() {
            let candidates = if event.is_change { changes } else { observed };
            candidates.push(index);
            groups.push(EventGroup {
                first: event,
                with_cause: None,
                ring,
                change: None,
                seen_by: Vec::new(),
                already_delivered: false,
                released: false,
            });
        }
        if let Some(kind) = failure_kind(event) {
            latest.insert((kind, event.subject.as_str(), node), index);
        }

        let group = &mut groups[index];
        group.seen_by.push(node);
        if event.is_change {
            group.change = Some((ring, node, event));
        }
        if group.with_cause.is_none() && event.cause.is_some() {
            group.with_cause = Some(event);
        }
        // In a response, `known` is the last event that the client already has, and `last` is the
        // last event that is no longer held back.
        group.already_delivered |= event.number <= response.known;
        group.released |= event.number <= response.last;
    }
    groups
}

fn has_kind(event: &NodeEvent, kinds: &[EventKind]) -> bool {
    kinds.iter().any(|kind| kind.name() == event.kind)
}

/// The kind of the failure that `event` starts or ends.
fn failure_kind(event: &NodeEvent) -> Option<EventKind> {
    let [failure, _recovery] = FAILURE_KINDS.into_iter().find(|kinds| has_kind(event, kinds))?;
    Some(failure)
}

/// The text of an event about a backend override, a credential or maintenance. The kind and subject do
/// not identify such an event: they are equal for adding and removing a backend, for draining it in
/// different rules, or for starting a node and ending its maintenance.
fn operator_change(event: &NodeEvent) -> Option<&str> {
    let kinds = [
        EventKind::BackendChanged,
        EventKind::BackendDrained,
        EventKind::BackendUndrained,
        EventKind::ApiKeyChanged,
        EventKind::TokenChanged,
    ];
    let is_maintenance = has_kind(event, &[EventKind::NodeStarted, EventKind::NodeStopping])
        && event.cause.is_some();
    if is_maintenance || has_kind(event, &kinds) { Some(&event.text) } else { None }
}

/// Whether the client at `cursor` already received this event from a node that no longer responds.
fn delivered_by_absent_node(
    group: &EventGroup<'_>,
    responses: &NodeResponses<NodeEvents>,
    cursor: &Cursor,
) -> bool {
    // A node's event about itself is never a duplicate: after a restart, it is a new event.
    if group.seen_by == [&*group.first.subject] {
        return false;
    }
    // The cursor has the exact position of every change.
    if group.change.is_some() {
        return false;
    }
    cursor.delivered.iter().any(|delivered| {
        delivered.hash == event_hash(group.first)
            && delivered.unix_ms.abs_diff(group.first.unix_ms) <= MERGE_WINDOW_MS
            && responses.nodes.iter().all(|node| node.answer.ring != delivered.ring)
    })
}

/// A short hash of the event's identity that is equal on every node.
fn event_hash(event: &NodeEvent) -> u64 {
    let change = operator_change(event).unwrap_or_default();
    stable_hash(0, format!("{} {}{change}", event.kind, event.subject).as_bytes()) >> 32
}

fn api_event(group: EventGroup<'_>) -> Event {
    let EventGroup { first, with_cause, ring, change, mut seen_by, .. } = group;
    // A change keeps its ID, time and text once only its record is left.
    let text = change.map_or(with_cause.unwrap_or(first), |(_, _, event)| event).text.clone();
    let (ring, node, first) = change.unwrap_or((ring, seen_by[0], first));
    seen_by.sort_unstable();
    Event {
        id: format!("{ring:x}.{:x}", first.number),
        time: time::rfc3339(first.unix_ms),
        node: node.to_owned(),
        seen_by: seen_by.into_iter().map(str::to_owned).collect(),
        kind: first.kind.clone(),
        subject: first.subject.clone(),
        text,
        author: first.author.clone(),
        is_change: first.is_change,
    }
}
