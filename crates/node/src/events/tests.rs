use tidegate_admin::api_types::{Event as Shown, Events, NodeResponse, NodeResponses};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;

use super::cursor::DeliveredEvent;
use super::line::MAX_TEXT_BYTES;
use super::*;

/// Nodes that share a clock.
struct TestCluster {
    started: Instant,
    now: Instant,
    rings: Vec<(&'static str, EventRing)>,
    /// The nodes that respond to queries.
    reachable: Vec<&'static str>,
}

const START_MS: u64 = 1_800_000_000_000;

impl TestCluster {
    fn new(names: &[&'static str]) -> TestCluster {
        let now = time::now();
        let rings = names.iter().zip(1..).map(|(name, id)| (*name, EventRing::new(id << 16)));
        TestCluster { started: now, now, rings: rings.collect(), reachable: names.to_vec() }
    }

    fn unix_ms(&self) -> u64 {
        START_MS + (self.now - self.started).as_millis() as u64
    }

    fn advance_ms(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
    }

    fn emit(&mut self, node: &str, kind: EventKind, subject: &str) {
        self.emit_text(node, kind, subject, format!("{subject}, says {node}"));
    }

    fn emit_cause(&mut self, node: &str, kind: EventKind, subject: &str, cause: Option<&str>) {
        let (text, cause) = (format!("says {node}"), cause.map(str::to_owned));
        self.add(node, Event { kind, subject: subject.to_owned(), text, cause, is_change: false });
    }

    fn emit_text(&mut self, node: &str, kind: EventKind, subject: &str, text: String) {
        self.add(
            node,
            Event { kind, subject: subject.to_owned(), text, cause: None, is_change: false },
        );
    }

    fn add(&mut self, node: &str, event: Event) {
        let (now, unix_ms) = (self.now, self.unix_ms());
        let (_, ring) = self.rings.iter_mut().find(|(name, _)| *name == node).unwrap();
        ring.add(now, unix_ms, event, None);
    }

    /// Replaces a node's ring, as a restart does.
    fn restart(&mut self, node: &str, id: u64) {
        let (_, ring) = self.rings.iter_mut().find(|(name, _)| *name == node).unwrap();
        *ring = EventRing::new(id << 16);
    }

    /// Reads the events after `cursor_text`, and advances that cursor.
    fn read(&self, cursor_text: &mut String) -> Events {
        let cursor: Cursor = cursor_text.parse().unwrap();
        let reachable = self.rings.iter().filter(|(name, _)| self.reachable.contains(name));
        let nodes = reachable.map(|(name, ring)| {
            let response = ring.read(self.now, &cursor, &[]);
            let json = serde_json::to_string(&response).unwrap();
            NodeResponse { node: (*name).to_owned(), answer: serde_json::from_str(&json).unwrap() }
        });
        let responses = NodeResponses { nodes: nodes.collect(), missing: Vec::new() };
        let events = merge(&responses, &cursor, self.unix_ms());
        cursor_text.clone_from(&events.next);
        events
    }
}

/// Formats each event as `kind subject observers`, with the observers joined by `+`.
fn summaries(events: &Events) -> Vec<String> {
    let summarize =
        |event: &Shown| format!("{} {} {}", event.kind, event.subject, event.seen_by.join("+"));
    events.events.iter().map(summarize).collect()
}

fn initial_cursor() -> String {
    Cursor::since(START_MS - 1).to_string()
}

use EventKind::{BackendDown, BackendUp, ClientBanned, NodeFailed, NodeStarted};

#[test]
fn end_of_maintenance_is_not_merged_with_the_start_of_the_node() {
    let mut nodes = TestCluster::new(&["n1", "n2"]);
    nodes.emit("n1", NodeStarted, "n1");
    nodes.emit_cause("n2", NodeStarted, "n1", Some("maintenance"));
    nodes.advance_ms(600);
    let batch = nodes.read(&mut initial_cursor());
    assert_eq!(summaries(&batch), ["node_started n1 n1", "node_started n1 n2"]);
}

#[test]
fn identical_events_are_merged_and_list_their_observers() {
    let mut nodes = TestCluster::new(&["n1", "n2", "n3"]);
    let mut cursor_text = initial_cursor();
    nodes.emit("n2", BackendDown, "web/b");
    nodes.advance_ms(40);
    nodes.emit("n1", BackendDown, "web/b");
    nodes.emit("n3", BackendDown, "web/other");
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), [""; 0], "the events are still held back");
    nodes.advance_ms(600);
    let batch = nodes.read(&mut cursor_text);
    assert_eq!(summaries(&batch), ["backend_down web/b n1+n2", "backend_down web/other n3"]);
    assert_eq!((&*batch.events[0].node, &*batch.events[0].text), ("n2", "web/b, says n2"));
    // A late observer does not produce a new event.
    nodes.advance_ms(3000);
    nodes.emit("n3", BackendDown, "web/b");
    nodes.advance_ms(600);
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), [""; 0]);
    // A later reader gets one event with all three names.
    let mut other = self::initial_cursor();
    assert_eq!(summaries(&nodes.read(&mut other))[0], "backend_down web/b n1+n2+n3");
}

#[test]
fn different_changes_of_one_subject_are_not_merged() {
    for reachable in [vec!["n1", "n2", "n3"], vec!["n2", "n3"]] {
        let mut nodes = TestCluster::new(&["n1", "n2", "n3"]);
        let mut cursor_text = initial_cursor();
        nodes.emit_text("n1", EventKind::BackendChanged, "web", "split".to_owned());
        nodes.advance_ms(600);
        assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["backend_changed web n1"]);
        nodes.reachable = reachable;
        for node in ["n2", "n3"] {
            nodes.emit_text(node, EventKind::BackendChanged, "web", "split ended".to_owned());
        }
        nodes.advance_ms(600);
        assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["backend_changed web n2+n3"]);
    }
}

/// An event is delivered 500 ms after the first node reports it. A node that reported it only 60 ms
/// before the read must still be listed, and must not cause a duplicate later.
#[test]
fn event_lists_all_observers_within_hold_back_delay() {
    for (first, second) in [("n1", "n2"), ("n2", "n1")] {
        let mut nodes = TestCluster::new(&["n1", "n2", "n3"]);
        let mut cursor_text = initial_cursor();
        nodes.emit(first, NodeFailed, "n3");
        nodes.advance_ms(450);
        nodes.emit(second, NodeFailed, "n3");
        nodes.emit(second, BackendDown, "web/b");
        nodes.advance_ms(60);
        assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["node_failed n3 n1+n2"]);
        nodes.advance_ms(600);
        let expected = format!("backend_down web/b {second}");
        assert_eq!(summaries(&nodes.read(&mut cursor_text)), [expected], "no duplicates");
    }
}

#[test]
fn event_from_a_stopped_node_is_not_repeated_by_others() {
    let mut nodes = TestCluster::new(&["n1", "n2", "n3"]);
    let mut cursor_text = initial_cursor();
    nodes.emit("n3", BackendDown, "web/b");
    nodes.advance_ms(600);
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["backend_down web/b n3"]);
    nodes.reachable = vec!["n1", "n2"];
    nodes.emit("n1", BackendDown, "web/b");
    nodes.emit("n2", BackendDown, "web/other");
    nodes.advance_ms(600);
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["backend_down web/other n2"]);
    // Outside the merge window, it is a new event.
    nodes.advance_ms(20_000);
    nodes.emit("n1", BackendDown, "web/b");
    nodes.advance_ms(600);
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["backend_down web/b n1"]);
}

#[test]
fn failure_is_not_merged_into_one_that_has_ended() {
    let mut nodes = TestCluster::new(&["n1", "n2"]);
    for (node, kind) in
        [("n1", BackendDown), ("n1", BackendUp), ("n2", BackendDown), ("n1", BackendDown)]
    {
        nodes.emit(node, kind, "web/b");
        nodes.advance_ms(600);
    }
    let expected = ["backend_down web/b n1", "backend_up web/b n1", "backend_down web/b n1+n2"];
    assert_eq!(summaries(&nodes.read(&mut initial_cursor())), expected);
}

#[test]
fn failures_with_different_causes_are_separate_events() {
    let mut nodes = TestCluster::new(&["n1", "n2", "n3"]);
    for (node, status) in [("n1", 404), ("n2", 503), ("n3", 503)] {
        nodes.emit_cause(node, BackendDown, "web/b", Some(&format!("status {status}")));
        nodes.advance_ms(600);
    }
    let expected = ["backend_down web/b n1", "backend_down web/b n2+n3"];
    assert_eq!(summaries(&nodes.read(&mut initial_cursor())), expected);
}

#[test]
fn flapping_backend_yields_an_event_for_each_change() {
    let mut nodes = TestCluster::new(&["n1", "n2"]);
    for _ in 0..3 {
        for kind in [BackendDown, BackendUp] {
            nodes.emit("n1", kind, "web/b");
            nodes.advance_ms(100);
            nodes.emit("n2", kind, "web/b");
            nodes.advance_ms(900);
        }
    }
    let expected = ["backend_down web/b n1+n2", "backend_up web/b n1+n2"];
    assert_eq!(summaries(&nodes.read(&mut initial_cursor())), expected.repeat(3));
    // The same holds when reading incrementally.
    let mut nodes = TestCluster::new(&["n1", "n2"]);
    let (mut cursor_text, mut received) = (initial_cursor(), Vec::new());
    for _ in 0..3 {
        nodes.emit("n1", BackendDown, "web/b");
        nodes.advance_ms(700);
        received.extend(summaries(&nodes.read(&mut cursor_text)));
        nodes.emit("n2", BackendDown, "web/b");
        nodes.advance_ms(700);
        received.extend(summaries(&nodes.read(&mut cursor_text)));
    }
    assert_eq!(received, ["backend_down web/b n1"; 3]);
}

/// A client that polls with a cursor receives each event once, even from a node that restarted or
/// was unreachable in between.
#[test]
fn follower_misses_nothing_when_a_node_restarts_or_is_unreachable() {
    let mut nodes = TestCluster::new(&["n1", "n2"]);
    let mut cursor_text = initial_cursor();
    nodes.emit("n1", ClientBanned, "10.0.0.1");
    nodes.advance_ms(1000);
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["client_banned 10.0.0.1 n1"]);
    nodes.restart("n1", 77);
    nodes.reachable = vec!["n2"];
    nodes.emit("n1", NodeStarted, "n1");
    nodes.advance_ms(60_000);
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), [""; 0]);
    nodes.reachable = vec!["n1", "n2"];
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["node_started n1 n1"]);
    // The node is unreachable and returns without a restart.
    nodes.reachable = vec!["n2"];
    nodes.emit("n1", NodeFailed, "n2");
    nodes.advance_ms(60_000);
    nodes.emit("n2", NodeFailed, "n1");
    nodes.advance_ms(1000);
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["node_failed n1 n2"]);
    nodes.reachable = vec!["n1", "n2"];
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), ["node_failed n2 n1"]);
    assert_eq!(summaries(&nodes.read(&mut cursor_text)), [""; 0]);
}

#[test]
fn ring_is_bounded_and_reports_omitted_events() {
    let mut nodes = TestCluster::new(&["n1"]);
    let mut cursor_text = initial_cursor();
    let total = MAX_STORED_EVENTS + 100;
    for number in 0..total {
        nodes.emit("n1", ClientBanned, &number.to_string());
    }
    nodes.advance_ms(1000);
    let batch = nodes.read(&mut cursor_text);
    assert_eq!(
        (batch.events.len(), batch.left_off),
        (MAX_EVENTS_PER_READ, (total - MAX_EVENTS_PER_READ) as u64)
    );
    assert_eq!(batch.events.last().unwrap().subject, (total - 1).to_string());
    nodes.emit("n1", ClientBanned, "one more");
    nodes.advance_ms(1000);
    let batch = nodes.read(&mut cursor_text);
    assert_eq!((summaries(&batch).len(), batch.left_off), (1, 0));
    // A full response fits in a peer call, even with the longest texts.
    let mut ring = EventRing::new(u64::MAX);
    let long = "ä\u{1b}".repeat(MAX_TEXT_BYTES);
    for _ in 0..MAX_STORED_EVENTS {
        let (subject, text) = (long.clone(), long.clone());
        ring.add(
            nodes.now,
            1,
            Event {
                kind: EventKind::CertificateExpiring,
                subject,
                text,
                cause: None,
                is_change: false,
            },
            None,
        );
    }
    let response = ring.read(nodes.now + HOLD_BACK_DELAY, &Cursor::since(0), &[]);
    let length = serde_json::to_vec(&response).unwrap().len();
    assert!(length < tidegate_cluster::calls::MAX_RESPONSE_SIZE, "{length} bytes");
}

#[test]
fn untrusted_text_becomes_one_printable_line() {
    assert_eq!(sanitize_line(" a\nb\u{1b}[31m\u{202e} "), "a b\\u{1b}[31m\\u{202e}");
    let long = sanitize_line(&"ä".repeat(1000));
    assert!(long.len() <= MAX_TEXT_BYTES + 3 && long.ends_with('…'));
}

#[test]
fn cursor_is_short_and_url_safe() {
    let positions = (0..200).map(|ring| (ring << 40, 300));
    let delivered = (0..40).map(|hash| DeliveredEvent {
        ring: u64::MAX >> 16,
        unix_ms: START_MS,
        hash: !hash >> 32,
    });
    let cursor = Cursor::since(START_MS).advance(START_MS + 7, positions, delivered.collect());
    let text = cursor.to_string();
    assert_eq!(text.parse(), Ok(cursor));
    assert!(text.len() < 4000, "{} bytes: a query is limited to 4 KiB", text.len());
    assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".~".contains(&byte)));
    for invalid in ["", "1", "1.x", "1.2~3", "1.2~~3.4"] {
        assert!(invalid.parse::<Cursor>().is_err(), "{invalid}");
    }
    assert!(format!("1.1{}", "~1.1".repeat(1000)).parse::<Cursor>().is_err());
}

#[test]
fn opened_circuits_are_grouped_by_cause() {
    for (reasons, expected) in [
        ([Some("status 503"), Some("timeout")], 2),
        ([Some("status 503"), Some("status 503")], 1),
        ([Some("status 503"), None], 1),
        ([None, None], 1),
    ] {
        let mut nodes = TestCluster::new(&["n1", "n2"]);
        for (node, reason) in ["n1", "n2"].into_iter().zip(reasons) {
            nodes.emit_cause(node, EventKind::CircuitOpened, "web/b", reason);
            nodes.advance_ms(600);
        }
        assert_eq!(summaries(&nodes.read(&mut initial_cursor())).len(), expected, "{reasons:?}");
    }
}

#[test]
fn burst_of_events_does_not_hide_an_earlier_event_of_the_requested_kind() {
    let (mut ring, now) = (EventRing::new(u64::MAX), time::now());
    let burst = [EventKind::BackendDown; 2 * MAX_EVENTS_PER_READ];
    for kind in [EventKind::ClientBanned].into_iter().chain(burst) {
        ring.add(
            now,
            1,
            Event {
                kind,
                subject: String::new(),
                text: String::new(),
                cause: None,
                is_change: false,
            },
            None,
        );
    }
    let kinds = [EventKind::ClientBanned.name().to_owned()];
    let response = ring.read(now + HOLD_BACK_DELAY, &Cursor::since(0), &kinds);
    assert_eq!((response.events.len(), response.events[0].number, response.left_off), (1, 1, 0));
}
