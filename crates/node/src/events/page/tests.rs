use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::api::event_query::EventTime;
use tidegate_admin::caller::{self, Caller};
use tidegate_base::common::events::EventKind::{CachePurged, ClientBanned, NodeStopping};
use tidegate_base::common::events::{EventKind, EventSink};
use tidegate_base::common::time::{self, fixed::FixedClock};

use super::*;
use crate::events::{EventRing, History, MAX_STORED_EVENTS, sink};

const START_MS: u64 = 1_800_000_000_000;

/// Two nodes that share a history, as they do once it has been replicated.
struct Nodes {
    history: Arc<History>,
    nodes: [(Arc<Mutex<EventRing>>, EventSink); 2],
    now_ms: u64,
}

impl Nodes {
    fn new() -> Self {
        let history = History::new(None);
        let nodes = [0, 1].map(|index: u64| {
            let ring = Arc::new(Mutex::new(EventRing::new((index + 1) << 16)));
            (ring.clone(), sink(format!("n{index}").as_str().into(), ring, history.clone()))
        });
        Nodes { history, nodes, now_ms: START_MS }
    }

    /// Emits an event 1 ms after the previous one. With a `token`, an admin client causes it.
    fn emit(&mut self, node: usize, token: Option<&str>, kind: EventKind, subject: &str) {
        self.now_ms += 1;
        let _clock = FixedClock::at(self.now_ms);
        let address = [10, 0, 0, 9].into();
        let caller = token.map(|token| Caller { address, token: Some(token.to_owned()) });
        caller::sync_scope(caller, || self.nodes[node].1.tell(kind, subject, "text"));
    }

    /// Reads one response from the `responding` nodes, and advances `cursor`.
    fn read(&self, responding: &[usize], query: &EventQuery, cursor: &mut Cursor) -> Events {
        let _clock = FixedClock::at(self.now_ms);
        let released = time::now() + Duration::from_secs(1);
        let nodes = responding.iter().map(|index| NodeResponse {
            node: format!("n{index}"),
            answer: self.nodes[*index].0.lock().read(released, cursor, &query.kinds),
        });
        let responses = NodeResponses { nodes: nodes.collect(), missing: Vec::new() };
        let page = self.history.read(|records| Page::select(records, query, cursor, self.now_ms));
        let events = page.merge(responses, query, cursor, self.now_ms);
        *cursor = events.next.parse().unwrap();
        events
    }

    fn subjects(&self, responding: &[usize], query: &EventQuery) -> Vec<String> {
        subjects(&self.read(responding, query, &mut Cursor::since(0)))
    }
}

fn subjects(events: &Events) -> Vec<String> {
    events.events.iter().map(|event| event.subject.clone()).collect()
}

#[test]
fn change_is_the_same_event_with_and_without_its_ring() {
    let (mut nodes, query) = (Nodes::new(), EventQuery::default());
    nodes.emit(0, Some("ci"), NodeStopping, "n0");
    nodes.emit(1, None, NodeStopping, "n0");
    let events = nodes.read(&[0, 1], &query, &mut Cursor::since(0)).events;
    let [event] = &events[..] else { panic!("{events:?}") };
    assert_eq!(event.text, "text (requested by 10.0.0.9 with token ci)");
    assert_eq!(event.seen_by, ["n0", "n1"]);
    assert_eq!(event.author.as_ref().unwrap().token.as_deref(), Some("ci"));
    assert_eq!(nodes.read(&[1], &query, &mut Cursor::since(0)).events, events);
}

#[test]
fn equal_changes_on_two_nodes_stay_separate() {
    let mut nodes = Nodes::new();
    nodes.emit(0, Some("alice"), CachePurged, "cache");
    nodes.emit(1, Some("bob"), CachePurged, "cache");
    assert_eq!(nodes.subjects(&[0, 1], &EventQuery::default()).len(), 2);
}

#[test]
fn follower_receives_each_event_once_while_a_node_comes_and_goes() {
    let (mut nodes, mut cursor, mut seen) = (Nodes::new(), Cursor::since(0), Vec::new());
    for (round, responding) in [&[1][..], &[1], &[0, 1], &[1], &[0, 1], &[1]].iter().enumerate() {
        if round < 5 {
            nodes.emit(0, None, ClientBanned, &format!("automatic {round}"));
            nodes.emit(0, Some("ci"), ClientBanned, &format!("manual {round}"));
        }
        let batch = subjects(&nodes.read(responding, &EventQuery::default(), &mut cursor));
        assert_eq!(batch.contains(&format!("manual {round}")), round < 5, "{batch:?}");
        seen.extend(batch);
    }
    assert_eq!((seen.len(), HashSet::<&String>::from_iter(&seen).len()), (10, 10), "{seen:?}");
}

#[test]
fn automatic_bans_do_not_displace_a_change() {
    let mut nodes = Nodes::new();
    nodes.emit(0, Some("ci"), ClientBanned, "manual");
    (0..=MAX_STORED_EVENTS).for_each(|_| nodes.emit(0, None, ClientBanned, "automatic"));
    let _clock = FixedClock::at(nodes.now_ms);
    assert_eq!(nodes.history.read(|records| records.iter().count()), 1);
    assert_eq!(nodes.subjects(&[0], &EventQuery::default())[0], "manual");
}

#[test]
fn filters_select_by_author_kind_time_and_number() {
    let mut nodes = Nodes::new();
    nodes.emit(0, Some("alice"), ClientBanned, "a");
    nodes.emit(0, Some("bob"), CachePurged, "b");
    nodes.emit(1, None, ClientBanned, "c");
    nodes.emit(0, Some("alice"), CachePurged, "d");
    let all = EventQuery::default;
    for (query, expected) in [
        (EventQuery { author: Some("alice".into()), ..all() }, "ad"),
        (EventQuery { author: Some("10.0.0.9".into()), ..all() }, "abd"),
        (EventQuery { kinds: vec!["client_banned".into()], ..all() }, "ac"),
        (EventQuery { only_changes: true, ..all() }, "abd"),
        (EventQuery { until: Some(EventTime::At(START_MS + 3)), ..all() }, "ab"),
        (EventQuery { max_changes: Some(1), ..all() }, "cd"),
    ] {
        for responding in [&[0, 1][..], &[1]] {
            assert_eq!(nodes.subjects(responding, &query).concat(), expected, "{query:?}");
        }
    }
}

#[test]
fn long_history_arrives_in_pages_without_gaps_or_repeats() {
    let (mut nodes, mut expected) = (Nodes::new(), Vec::new());
    for index in 0..RECORDS_PER_PAGE + 500 {
        expected.push(index.to_string());
        let token = (index % 100 != 0).then_some("ci");
        nodes.emit(usize::from(token.is_none()), token, CachePurged, &expected[index]);
    }
    nodes.now_ms += 60_000;
    let mut cursor = Cursor::since(0);
    let pages = [(); 3].map(|()| nodes.read(&[0, 1], &EventQuery::default(), &mut cursor));
    assert_eq!(pages.each_ref().map(|page| page.more), [true, false, false]);
    assert_eq!(pages.each_ref().map(|page| page.left_off), [0; 3]);
    assert_eq!(pages.each_ref().map(subjects).concat(), expected);
}
