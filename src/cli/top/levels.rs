//! Colors and markers for severity levels.

use crate::admin::overview::verdict::Level;
use ratatui::style::{Color, Style};

use super::state::State;

/// The style for `level`. Color only supplements the markers, and `NO_COLOR` disables it.
pub(super) fn color(state: &State, level: Level) -> Style {
    match level {
        Level::Warn if state.colored => Style::new().fg(Color::Yellow),
        Level::Bad if state.colored => Style::new().fg(Color::Red),
        _ => Style::new(),
    }
}

pub(super) fn mark(level: Level) -> &'static str {
    match level {
        Level::Good => "",
        Level::Warn => "!",
        Level::Bad => "!!",
    }
}
