use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::KeyCode;
use tidegate_admin::api_types::Event;
use tidegate_admin::overview::summary::HealthSummary;
use tidegate_admin::overview::{BackendRow, Overview};
use tidegate_admin::problems::Problem;

use super::super::keys::handle_key;
use super::*;

fn render(state: &mut State, width: u16, height: u16) -> Vec<String> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, state)).unwrap();
    let buffer = terminal.backend().buffer();
    let lines = buffer.content().chunks(width.into());
    lines.map(|line| line.iter().map(|cell| cell.symbol()).collect()).collect()
}

fn press_keys(state: &mut State, press_keys: &str) {
    press_keys.chars().for_each(|key| _ = handle_key(state, KeyCode::Char(key).into()));
}

/// A state in which every tenth backend is down. The check result contains terminal controls.
fn sample_state(backends: usize) -> State {
    let backend = |index: usize| BackendRow {
        rule: "web".into(),
        address: format!("10.0.0.{index}:8081"),
        state: if index % 10 == 7 { "down" } else { "up" }.into(),
        check: "\x1b[2Jrefused\u{202e}".into(),
        ..BackendRow::default()
    };
    let problem = |text: &str, level| Problem { text: text.into(), level, ..Problem::default() };
    let verdict = HealthSummary {
        level: Severity::Bad,
        text: "2 things are wrong; the worst: web has no backend that can be used".into(),
        problems: vec![problem("the worst", Severity::Bad), problem("another", Severity::Warn)],
    };
    let backends = (1..=backends).map(backend).collect();
    let node = "lb1".into();
    let mut state = State::new(Overview { node, verdict, backends, ..Overview::default() });
    let event = Event {
        id: "1.1".into(),
        time: "2026-12-24T03:04:05Z".into(),
        node: "lb1".into(),
        seen_by: vec!["lb1".into()],
        kind: "backend_down".into(),
        subject: "web/10.0.0.7:8081".into(),
        text: "10.0.0.7:8081 is down\u{202e}".into(),
        author: None,
        is_change: false,
    };
    state.add_events(vec![event]);
    state.switch_view(View::Backends);
    state
}

#[test]
fn summary_is_on_top_and_unhealthy_rows_come_first() {
    let lines = render(&mut sample_state(20), 120, 30);
    let text = lines.join("\n");
    assert!(lines[0].starts_with("!! 2 things are wrong") && lines[0].contains("lb1"), "{text}");
    assert!(lines[1].starts_with("!! the worst") && lines[2].starts_with("!  another"), "{text}");
    assert!(lines[3].contains(" 2 Backends 20 "), "{text}");
    assert!(lines[5].starts_with("!! web") && lines[5].contains("10.0.0.7:8081"), "{text}");
    assert!(lines[6].contains("10.0.0.17:8081") && lines[7].contains("10.0.0.1:8081"), "{text}");
    // Events show their date and time zone.
    assert!(text.contains("12-24 03:04:05  10.0.0.7:8081 is down\\u{202e}"), "{text}");
    assert!(text.contains("EVENTS (UTC)"), "{text}");
    assert!(lines[29].starts_with("F1Help"), "{text}");
}

#[test]
fn untrusted_text_cannot_control_the_terminal() {
    let mut state = sample_state(8);
    state.message = "\x1b]0;title\x07".into();
    for key in ["", "\n", "6"] {
        press_keys(&mut state, key);
        let text = render(&mut state, 150, 30).concat();
        assert!(!text.contains(|c: char| c.is_control() || c == '\u{202e}'), "{text}");
    }
    assert!(render(&mut state, 150, 30).concat().contains("\\u{202e}"));
}

#[test]
fn narrow_terminal_keeps_the_essential_columns() {
    let mut state = sample_state(200);
    for (width, height) in [(80, 24), (40, 24), (40, 12)] {
        let lines = render(&mut state, width, height);
        let text = lines.join("\n");
        println!("{text}\n");
        assert!(text.contains("!! web") && text.contains("10.0.0.7:8081"), "{text}");
        assert!(text.contains("Backends 200") && text.contains("F10Quit"), "{text}");
    }
    handle_key(&mut state, KeyCode::Enter.into());
    let text = render(&mut state, 40, 24).join("\n");
    assert!(text.contains("LAST CHECK") && text.contains("refused"), "{text}");
}

/// `G` selects the last row, `k` the previous row and `g` the first. The table must scroll to
/// each.
#[test]
fn selected_row_is_always_visible() {
    let mut state = sample_state(200);
    for (key, expected) in [("G", "10.0.0.200:"), ("k", "10.0.0.199:"), ("g", "10.0.0.7:")] {
        press_keys(&mut state, key);
        let text = render(&mut state, 80, 24).join("\n");
        assert!(text.contains(expected), "{key}:\n{text}");
    }
}

#[test]
fn unreachable_node_is_not_shown_as_healthy() {
    let mut state = sample_state(3);
    state.overview.verdict =
        HealthSummary { text: "All is well".into(), ..HealthSummary::default() };
    state.update(Err("no node answers".into()));
    let lines = render(&mut state, 80, 24);
    assert!(lines[0].starts_with("!! lb1: showing stale data: no node answers"), "{lines:?}");
    state.update(Ok(Box::new(state.overview.clone())));
    assert!(render(&mut state, 80, 24)[0].starts_with("All is well"));
}

#[test]
fn drawing_does_not_panic_at_any_terminal_size() {
    let mut state = sample_state(30);
    for key in ["", "h", "h/", "x", "\u{7f}", "d"] {
        press_keys(&mut state, key);
        for (width, height) in [(1, 1), (2, 5), (10, 3), (40, 10), (300, 100)] {
            render(&mut state, width, height);
        }
    }
}
