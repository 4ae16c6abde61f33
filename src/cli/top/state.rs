//! What the screen shows: the last overview and the events, through the view, filter and order that
//! the keys have chosen.

use crate::admin::api_types::Event;
use crate::admin::client::ClientError;
use crate::admin::overview::Overview;

use super::lists::table;
use super::actions::{Order, Question};
use super::rows::{Row, Sort, Table};
use super::view::View;

/// Events that are kept: those of a bad night.
const MOST_EVENTS: usize = 1000;

/// What the keyboard writes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Keys are commands.
    Browse,
    /// Keys are the filter.
    Filter,
    /// A question waits for its answer.
    Ask(Question),
    /// The keys are explained.
    Help,
    /// All columns of the selected row.
    Details,
    /// What the node said, until the next key.
    Said(String),
}

pub(super) struct State {
    pub(super) overview: Overview,
    /// The latest first.
    pub(super) events: Vec<Event>,
    /// Why the node does not answer, while it does not.
    pub(super) silent: Option<String>,
    pub(super) view: View,
    /// The rows of the view, as far as they match the filter.
    pub(super) table: Table,
    pub(super) selected: usize,
    pub(super) filter: String,
    pub(super) mode: Mode,
    /// What the last command came to.
    pub(super) message: String,
    pub(super) paused: bool,
    /// Whether `NO_COLOR` is not set (no-color.org).
    pub(super) colored: bool,
    /// Rows that are seen at once, and the first of them.
    pub(super) page: usize,
    pub(super) first: usize,
    /// How each view is sorted.
    sorts: [Option<Sort>; View::ALL.len()],
}

impl State {
    pub(super) fn new(overview: Overview) -> State {
        let mut state = State {
            overview,
            events: Vec::new(),
            silent: None,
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
        state.arrange();
        state
    }

    /// Makes the rows anew. The selection stays with its row, wherever that has gone.
    pub(super) fn arrange(&mut self) {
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
        // At the top it stays there: that is where what goes wrong appears.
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

    /// Moves what is seen of the list, which has room for `page` rows, to the selected row.
    pub(super) fn scroll(&mut self, page: usize) {
        self.page = page.max(1);
        let least = (self.selected + 1).saturating_sub(self.page);
        self.first = self.first.clamp(least, self.selected);
    }

    pub(super) fn show(&mut self, view: View) {
        (self.view, self.selected) = (view, 0);
        self.arrange();
    }

    pub(super) fn sort(&self) -> Option<Sort> {
        self.sorts[self.view as usize]
    }

    pub(super) fn sort_by(&mut self, sort: Option<Sort>) {
        self.sorts[self.view as usize] = sort;
        self.selected = 0;
        self.arrange();
    }

    pub(super) fn take(&mut self, overview: Result<Box<Overview>, String>) {
        match overview {
            Ok(overview) => {
                self.silent = None;
                if !self.paused {
                    self.overview = *overview;
                    self.arrange();
                }
            }
            Err(why) => self.silent = Some(why),
        }
    }

    /// Takes in what happened, in order of time.
    pub(super) fn take_events(&mut self, events: Vec<Event>) {
        for event in events {
            self.events.retain(|known| known.id != event.id);
            self.events.insert(0, event);
        }
        self.events.truncate(MOST_EVENTS);
        if self.view == View::Events && !self.paused {
            self.arrange();
        }
    }

    /// Takes in what became of an order.
    pub(super) fn done(&mut self, done: Result<String, ClientError>, order: Order) {
        // It said that the node was at it.
        self.message.clear();
        let said = match done {
            Ok(done) if !done.trim_end().contains('\n') => {
                self.message = done.trim_end().to_owned();
                return;
            }
            Ok(done) => done,
            Err(ClientError::LastUsable(_, last_of)) => {
                if let Some(question) = Question::all_the_same(order, &last_of) {
                    self.mode = Mode::Ask(question);
                }
                return;
            }
            Err(error) => error.to_string(),
        };
        // It does not take the place of what is being typed.
        match self.mode {
            Mode::Browse => self.mode = Mode::Said(said),
            _ => self.message = said,
        }
    }
}

/// What a row is known by when the next overview comes.
fn name(row: &Row) -> [String; 2] {
    let cell = |at: usize| row.cells.get(at).map(|cell| cell.text.clone()).unwrap_or_default();
    [cell(0), cell(1)]
}
