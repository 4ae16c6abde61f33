//! The UI state: the latest overview and events, and the selected view, filter and sort order.

use crate::admin::api_types::Event;
use crate::admin::client::ClientError;
use crate::admin::overview::Overview;

use super::actions::{Action, Prompt};
use super::lists::table;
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
    /// The number of visible rows. `first` is the index of the top one.
    pub(super) page: usize,
    pub(super) first: usize,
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
            page: 10,
            first: 0,
            sorts: [None; View::ALL.len()],
        };
        state.rebuild_table();
        state
    }

    /// Rebuilds the table. The selection follows its row.
    pub(super) fn rebuild_table(&mut self) {
        let selected = self.row().map(name);
        let mut table = table(&self.overview, &self.events, self.view, self.sort());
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
            && let Some(at) = table.rows.iter().position(|row| Some(name(row)) == selected)
        {
            self.selected = at;
        }
        self.table = table;
        self.select(self.selected);
    }

    /// The selected row.
    pub(super) fn row(&self) -> Option<&Row> {
        self.table.rows.get(self.selected)
    }

    pub(super) fn select(&mut self, row: usize) {
        self.selected = row.min(self.table.rows.len().saturating_sub(1));
    }

    /// Scrolls so that the selected row is among the `page` visible rows.
    pub(super) fn scroll(&mut self, page: usize) {
        self.page = page.max(1);
        let min_first = (self.selected + 1).saturating_sub(self.page);
        self.first = self.first.clamp(min_first, self.selected);
    }

    pub(super) fn show(&mut self, view: View) {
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

    pub(super) fn update(&mut self, overview: Result<Box<Overview>, String>) {
        match overview {
            Ok(overview) => {
                self.poll_error = None;
                if !self.paused {
                    self.overview = *overview;
                    self.rebuild_table();
                }
            }
            Err(why) => self.poll_error = Some(why),
        }
    }

    /// Adds events, which must be in chronological order.
    pub(super) fn add_events(&mut self, events: Vec<Event>) {
        for event in events {
            self.events.retain(|known| known.id != event.id);
            self.events.insert(0, event);
        }
        self.events.truncate(MAX_EVENTS);
        if self.view == View::Events && !self.paused {
            self.rebuild_table();
        }
    }

    /// Shows the result of an action.
    pub(super) fn done(&mut self, done: Result<String, ClientError>, action: Action) {
        // Clear the progress indicator.
        self.message.clear();
        let text = match done {
            Ok(done) if !done.trim_end().contains('\n') => {
                self.message = done.trim_end().to_owned();
                return;
            }
            Ok(done) => done,
            Err(ClientError::LastUsable(_, last_of)) => {
                if let Some(prompt) = Prompt::confirm_last_backend(action, &last_of) {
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

/// The key that identifies a row across refreshes.
fn name(row: &Row) -> [String; 2] {
    let cell = |at: usize| row.cells.get(at).map(|cell| cell.text.clone()).unwrap_or_default();
    [cell(0), cell(1)]
}
