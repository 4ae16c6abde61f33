//! Rows of text, whatever they are about, and their order.

use std::cmp::Ordering;

use crate::admin::humanize::{count, natural_order, seconds};
use crate::admin::overview::verdict::Level;
use crate::base::text::printable;

use super::view::View;

/// Longest text of a cell, characters.
const LONGEST: usize = 500;

/// A view.
#[derive(Default)]
pub(super) struct Table {
    /// Names of the columns; numbers stand at the right.
    pub(super) head: &'static [(&'static str, Align)],
    pub(super) rows: Vec<Row>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Align {
    Text,
    Number,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Row {
    pub(super) cells: Vec<Cell>,
    pub(super) level: Level,
    /// It stays below the row before it: a route of a rule.
    pub(super) below: bool,
    pub(super) subject: Subject,
}

/// What can be done something about in a row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Subject {
    #[default]
    Nothing,
    Backend {
        rule: String,
        address: String,
        /// As configured.
        name: String,
        weight: u32,
    },
    /// A client's address or network.
    Client(String),
    Ban(String),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Cell {
    pub(super) text: String,
    /// What it is sorted by; without it the text counts.
    pub(super) value: Option<f64>,
}

/// The column that a view is sorted by, and whether the other way round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sort {
    pub(super) column: usize,
    pub(super) reversed: bool,
}

/// What is wrong stands first, unless they are to be sorted by a column.
pub(super) fn sorted(rows: Vec<Row>, view: View, sort: Option<Sort>) -> Vec<Row> {
    let mut groups: Vec<Vec<Row>> = Vec::new();
    for row in rows {
        match groups.last_mut() {
            Some(group) if row.below => group.push(row),
            _ => groups.push(vec![row]),
        }
    }
    // What has an order of its own keeps it: the latest first, the next to end.
    let named = matches!(view, View::Rules | View::Backends | View::Limits | View::Nodes);
    groups.sort_by(|a, b| match sort {
        Some(Sort { column, reversed }) => {
            let order = a[0].cells[column].cmp(&b[0].cells[column]);
            if reversed { order.reverse() } else { order }
        }
        None if view == View::Events => Ordering::Equal,
        None => {
            let worst = |group: &[Row]| group.iter().map(|row| row.level).max();
            let names = || {
                let cells = a[0].cells.iter().zip(&b[0].cells).take(2);
                cells.map(|(a, b)| natural_order(&a.text, &b.text)).find(|order| order.is_ne())
            };
            let by_name = || names().filter(|_| named).unwrap_or(Ordering::Equal);
            worst(b).cmp(&worst(a)).then_with(by_name)
        }
    });
    groups.into_iter().flatten().collect()
}

impl Cell {
    /// Figures stand with the greatest first, those that nobody knows last.
    fn cmp(&self, other: &Cell) -> Ordering {
        match (self.value, other.value) {
            (None, None) => natural_order(&self.text, &other.text),
            (one, other) => {
                let known = |value: Option<f64>| value.unwrap_or(f64::NEG_INFINITY);
                known(other).total_cmp(&known(one))
            }
        }
    }
}

impl<T: AsRef<str>> From<T> for Cell {
    /// Much of the text is that of users, clients and backends, which give a terminal no orders.
    fn from(text: T) -> Cell {
        Cell { text: printable(text.as_ref(), LONGEST), value: None }
    }
}

/// A cell that shows `value` as `shown` writes it, or a dash.
fn number(value: Option<f64>, shown: impl Fn(f64) -> String) -> Cell {
    Cell { text: value.map_or_else(|| "-".to_owned(), shown), value }
}

/// Three digits where there are few, whole numbers where there are many.
pub(super) fn figure(value: impl Into<Option<f64>>) -> Cell {
    number(value.into(), |value| match value {
        0.0 => "0".to_owned(),
        value if value < 10.0 => format!("{value:.2}"),
        value if value < 100.0 => format!("{value:.1}"),
        value => count(value.round() as u64),
    })
}

pub(super) fn whole(value: impl Into<Option<u64>>) -> Cell {
    number(value.into().map(|value| value as f64), |value| count(value as u64))
}

pub(super) fn time(value: impl Into<Option<f64>>) -> Cell {
    number(value.into(), seconds)
}

/// `up` of `all`: those that lack most are the greatest.
pub(super) fn part(up: usize, all: usize) -> Cell {
    Cell { text: format!("{up}/{all}"), value: Some(all as f64 - up as f64) }
}
