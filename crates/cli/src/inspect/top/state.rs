//! The UI state: the latest overview and events, and the selected view, filter and sort order.

use tidegate_admin::api_types::Event;
use tidegate_admin::client::ClientError;
use tidegate_admin::overview::Overview;

use super::actions::{Action, Prompt};
use super::lists::build_table;
use super::rows::{Row, Sort, Table};
use super::view::View;

/// Maximum number of events kept.
const MAX_EVENTS: usize = 1000;

/// Determines how key presses are interpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Keys are commands.
    Browse,
    /// Keys edit the filter.
    Filter,
    /// A prompt is open.
    Confirm(Prompt),
    /// The help popup is open.
    Help,
    /// The popup with the selected row's details is open.
    Details,
    /// A message from the node is shown until the next key press.
    Notice(String),
}

pub(super) struct State {
    pub(super) overview: Overview,
    /// Newest first.
    pub(super) events: Vec<Event>,
    /// The error from the last poll, while the node is unreachable.
    pub(super) poll_error: Option<String>,
    pub(super) view: View,
    /// The rows of the view that match the filter.
    pub(super) table: Table,
    pub(super) selected: usize,
    pub(super) filter: String,
    pub(super) mode: Mode,
    /// The result of the last action.
    pub(super) message: String,
    pub(super) paused: bool,
    /// False if `NO_COLOR` is set (no-color.org).
    pub(super) colored: bool,
    /// The number of visible rows.
    pub(super) page_size: usize,
    /// The index of the top visible row.
    pub(super) scroll_offset: usize,
    /// The sort order of each view.
    sorts: [Option<Sort>; View::ALL.len()],
}

impl State {
    pub(super) fn new(overview: Overview) -> State {
        let mut state = State {
            overview,
            events: Vec::new(),
            poll_error: None,
            view: View::Rules,
            table: Table::default(),
            selected: 0,
            filter: String::new(),
            mode: Mode::Browse,
            message: String::new(),
            paused: false,
            colored: true,
            page_size: 10,
            scroll_offset: 0,
            sorts: [None; View::ALL.len()],
        };
        state.rebuild_table();
        state
    }

    /// Rebuilds the table with the rows that contain every word of the filter, ignoring case. The
    /// selected row stays selected if it moves.
    pub(super) fn rebuild_table(&mut self) {
        let selected = self.selected_row().map(|row| row.key.clone());
        let mut table = build_table(&self.overview, &self.events, self.view, self.sort());
        let words: Vec<String> = self.filter.split_whitespace().map(str::to_lowercase).collect();
        if !words.is_empty() {
            table.rows.retain(|row| {
                let cells: Vec<&str> = row.cells.iter().map(|cell| &*cell.text).collect();
                let text = cells.join(" ").to_lowercase();
                words.iter().all(|word| text.contains(word))
            });
        }
        // A selection in the first row stays there, because new problems appear at the top.
        if self.selected > 0
            && let Some(index) =
                table.rows.iter().position(|row| Some(&row.key) == selected.as_ref())
        {
            self.selected = index;
        }
        self.table = table;
        self.select(self.selected);
    }

    /// The selected row.
    pub(super) fn selected_row(&self) -> Option<&Row> {
        self.table.rows.get(self.selected)
    }

    pub(super) fn select(&mut self, row: usize) {
        self.selected = row.min(self.table.rows.len().saturating_sub(1));
    }

    /// Scrolls so that the selected row is among the `page_size` visible rows.
    pub(super) fn scroll(&mut self, page_size: usize) {
        self.page_size = page_size.max(1);
        let min_offset = (self.selected + 1).saturating_sub(self.page_size);
        self.scroll_offset = self.scroll_offset.clamp(min_offset, self.selected);
    }

    pub(super) fn switch_view(&mut self, view: View) {
        (self.view, self.selected) = (view, 0);
        self.rebuild_table();
    }

    pub(super) fn sort(&self) -> Option<Sort> {
        self.sorts[self.view as usize]
    }

    pub(super) fn sort_by(&mut self, sort: Option<Sort>) {
        self.sorts[self.view as usize] = sort;
        self.selected = 0;
        self.rebuild_table();
    }

    /// Applies the result of an overview poll. While paused, only the error status is updated.
    pub(super) fn update(&mut self, overview: Result<Box<Overview>, String>) {
        match overview {
            Ok(overview) => {
                self.poll_error = None;
                if !self.paused {
                    self.overview = *overview;
                    self.rebuild_table();
                }
            }
            Err(error) => self.poll_error = Some(error),
        }
    }

    /// Adds `events`, which must be in chronological order, to the list, which has the newest event
    /// first. An event replaces an earlier copy with the same ID.
    pub(super) fn add_events(&mut self, events: Vec<Event>) {
        for event in events {
            self.events.retain(|existing| existing.id != event.id);
            self.events.insert(0, event);
        }
        self.events.truncate(MAX_EVENTS);
        if self.view == View::Events && !self.paused {
            self.rebuild_table();
        }
    }

    /// Shows the result of an action: one line in the footer, and longer output or an error in a
    /// popup. If the action would remove the last backend, prompts for confirmation instead.
    pub(super) fn show_action_result(
        &mut self,
        show_action_result: Result<String, ClientError>,
        action: Action,
    ) {
        // Clear the progress indicator.
        self.message.clear();
        let text = match show_action_result {
            Ok(output) if !output.trim_end().contains('\n') => {
                self.message = output.trim_end().to_owned();
                return;
            }
            Ok(output) => output,
            Err(ClientError::LastUsableBackend(_, pools)) => {
                if let Some(prompt) = Prompt::confirm_last_backend(action, &pools) {
                    self.mode = Mode::Confirm(prompt);
                }
                return;
            }
            Err(error) => error.to_string(),
        };
        // Do not interrupt an open prompt or filter.
        match self.mode {
            Mode::Browse => self.mode = Mode::Notice(text),
            _ => self.message = text,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_admin::overview::RuleRow;

    use super::*;

    fn overview(rates: [f64; 3]) -> Overview {
        let rules = ["a", "b", "c"].into_iter().zip(rates);
        let rules =
            rules.map(|(rule, rate)| RuleRow { rule: rule.into(), rate, ..RuleRow::default() });
        Overview { rules: rules.collect(), ..Overview::default() }
    }

    #[test]
    fn selection_follows_a_rule_whose_rate_changes() {
        let mut state = State::new(overview([30.0, 20.0, 10.0]));
        state.sort_by(Some(Sort { column: 1, reversed: false }));
        state.select(1);
        state.update(Ok(Box::new(overview([30.0, 5.0, 10.0]))));
        assert_eq!(state.selected, 2);
        assert_eq!(state.selected_row().unwrap().cells[0].text, "b");
    }
}
