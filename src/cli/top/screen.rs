//! Draws the screen, from top to bottom: health summary, selected view, latest events and key
//! hints.

use crate::admin::humanize::seconds;
use crate::admin::overview::verdict::Level;
use crate::base::text::printable;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Block, Clear, Paragraph, Wrap};

use super::columns;
use super::keys::{HELP, hints};
use super::levels::{color, mark};
use super::lists::{event_level, when};
use super::state::{Mode, State};
use super::view::View;

/// Maximum number of characters of untrusted text on one line.
const MAX_CHARS: usize = 500;
/// Maximum number of problems listed below the summary.
const MAX_PROBLEMS: usize = 5;
/// Minimum terminal height for showing the latest events below the table.
const MIN_HEIGHT_FOR_EVENTS: u16 = 20;

pub(super) fn draw(frame: &mut Frame<'_>, state: &mut State) {
    let all = frame.area();
    let verdict = verdict(state, all);
    let events = if all.height < MIN_HEIGHT_FOR_EVENTS || state.view == View::Events {
        0
    } else {
        all.height / 5
    };
    let [top, tabs, list, latest, bottom] = Layout::vertical([
        Constraint::Length(verdict.height() as u16),
        Constraint::Length(1),
        Constraint::Min(3),
        Constraint::Length(events),
        Constraint::Length(1),
    ])
    .areas(all);
    // The header takes one row.
    state.scroll(usize::from(list.height.saturating_sub(1)));
    frame.render_widget(verdict, top);
    frame.render_widget(views(state, tabs.width), tabs);
    columns::draw(frame, state, list);
    frame.render_widget(latest_events(state, latest.height), latest);
    frame.render_widget(footer(state, bottom.width), bottom);
    match &state.mode {
        Mode::Confirm(prompt) => {
            let typed = prompt.typed.as_ref().map(|typed| format!("\n\n> {typed}▏"));
            let typed = typed.unwrap_or_default();
            popup(frame, &format!("{}{typed}\n\n{}", prompt.text, prompt.keys()));
        }
        Mode::Help => popup(frame, HELP),
        Mode::Details => popup(frame, &details(state)),
        Mode::Notice(text) => popup(frame, text),
        Mode::Browse | Mode::Filter => {}
    }
}

fn verdict(state: &State, area: Rect) -> Text<'static> {
    let overview = &state.overview;
    let verdict = &overview.verdict;
    let width = usize::from(area.width);
    let (text, level) = match &state.poll_error {
        // The last summary may no longer be true.
        Some(why) => (format!("{}: showing stale data: {why}", overview.node), Level::Bad),
        None => (verdict.text.clone(), verdict.level),
    };
    let style = color(state, level).bold();
    let text = format!("{} {text}", mark(level));
    let mut lines: Vec<Line<'_>> = wrapped(&printable(text.trim_start(), MAX_CHARS), width)
        .into_iter()
        .map(|line| Line::styled(line, style))
        .collect();
    let identity = printable(&format!("   {}, {}", overview.node, overview.version), MAX_CHARS);
    if let Some(last) = lines.last_mut()
        && last.width() + identity.chars().count() <= width
    {
        last.push_span(Span::raw(identity).not_bold().dim());
    }
    let max_problems = MAX_PROBLEMS.min(usize::from(area.height / 5));
    if verdict.problems.len() > 1 && state.poll_error.is_none() {
        lines.extend(verdict.problems.iter().take(max_problems).map(|problem| {
            let since = problem.since_s.map(|since| format!("  for {}", seconds(since)).dim());
            let text = format!("{:<3}{}", mark(problem.level), printable(&problem.text, MAX_CHARS));
            Line::from_iter(
                [Some(Span::styled(text, color(state, problem.level))), since]
                    .into_iter()
                    .flatten(),
            )
        }));
    }
    // Leave room for the table.
    lines.truncate(usize::from(area.height / 3).max(1));
    Text::from(lines)
}

/// Wraps `text` to `width` at word boundaries.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let line = lines.last().map_or("", |line| line);
        if !line.is_empty() && Span::raw(line).width() + 1 + Span::raw(word).width() > width {
            lines.push(String::new());
        }
        if let Some(line) = lines.last_mut() {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

/// Draws the tab bar with each view's number, name and row count. A narrow screen drops the counts
/// of inactive tabs first, then their names.
fn views(state: &State, width: u16) -> Line<'static> {
    let overview = &state.overview;
    let count = |view| match view {
        View::Rules => overview.rules.iter().filter(|rule| rule.route.is_none()).count(),
        View::Backends => overview.backends.len(),
        View::Limits => overview.limits.len(),
        View::Clients => overview.clients.len(),
        View::Nodes => overview.nodes.len(),
        View::Events => state.events.len(),
        View::Bans => overview.bans.len(),
        View::Certificates => overview.certificates.len(),
    };
    let line = |names: bool, counts: bool| {
        let tab = |(at, view): (usize, &View)| match *view == state.view {
            true => format!(" {} {} {} ", at + 1, view.name(), count(*view)).reversed(),
            false if counts => format!(" {} {} {} ", at + 1, view.name(), count(*view)).into(),
            false if names => format!(" {} {}", at + 1, view.name()).into(),
            false => format!(" {} ", at + 1).into(),
        };
        Line::from_iter(View::ALL.iter().enumerate().map(tab))
    };
    let fits = |line: &Line<'_>| line.width() <= width.into();
    let lines = [line(true, true), line(true, false)];
    lines.into_iter().find(fits).unwrap_or_else(|| line(false, false))
}

fn latest_events(state: &State, height: u16) -> Text<'static> {
    let line = |event: &crate::admin::api_types::Event| {
        let text = format!("{}  {}", when(event), printable(&event.text, MAX_CHARS));
        Line::styled(text, color(state, event_level(&event.kind)))
    };
    let rows = usize::from(height.saturating_sub(1));
    let head = Line::from("EVENTS (UTC)").bold();
    let lines = state.events.iter().take(rows).map(line);
    Text::from_iter(std::iter::once(head).chain(lines))
}

fn footer(state: &State, width: u16) -> Line<'static> {
    if state.mode == Mode::Filter {
        return Line::from(format!("filter: {}▏", printable(&state.filter, MAX_CHARS)));
    }
    if !state.message.is_empty() {
        return Line::from(printable(&state.message, MAX_CHARS)).bold();
    }
    let mut line = Line::default();
    if state.paused {
        line.push_span("PAUSED (Space resumes)  ".bold());
    }
    if !state.filter.is_empty() {
        line.push_span(format!("filter: {}  ", printable(&state.filter, MAX_CHARS)).bold());
    }
    for (key, what) in hints(state.view) {
        if line.width() + key.len() + what.len() + 1 > usize::from(width) {
            break;
        }
        line.push_span(key.bold());
        line.push_span(what.reversed());
        line.push_span(" ");
    }
    line
}

/// Formats the selected row with one untruncated column per line.
fn details(state: &State) -> String {
    let Some(row) = state.row() else { return String::new() };
    let cells = state.table.head.iter().zip(&row.cells);
    cells.map(|((name, _), cell)| format!("{name:<11} {}\n", cell.text.trim_start())).collect()
}

fn popup(frame: &mut Frame<'_>, text: &str) {
    let area = frame.area();
    let lines: Vec<String> =
        text.trim_end().lines().map(|line| printable(line, MAX_CHARS)).collect();
    let widest = lines.iter().map(|line| Span::raw(line).width()).max().unwrap_or(0) as u16;
    let width = widest.saturating_add(4).min(area.width).min(90);
    let inside = width.saturating_sub(4).max(1);
    let rows: usize = lines.iter().map(|line| wrapped(line, inside.into()).len()).sum();
    let height = (rows as u16).saturating_add(2).min(area.height);
    let at = Rect::new((area.width - width) / 2, (area.height - height) / 2, width, height);
    frame.render_widget(Clear, at);
    let block = Block::bordered().padding(ratatui::widgets::Padding::horizontal(1));
    let text = Paragraph::new(lines.join("\n")).wrap(Wrap { trim: false });
    frame.render_widget(text.block(block), at);
}

#[cfg(test)]
mod tests;
