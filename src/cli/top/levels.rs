//! How it is seen that something is wrong.

use ratatui::style::{Color, Style};
use crate::admin::overview::verdict::Level;

use super::state::State;

/// Colours stand beside the marks, for those who see them and want them.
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
