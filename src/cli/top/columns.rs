//! Draws the rows of a view, in as many columns as fit.

use crate::admin::overview::verdict::Level;
use ratatui::Frame;
use ratatui::layout::{Alignment, Constraint, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::{Span, Text};
use ratatui::widgets::{Cell, Row, Table};

use super::levels::{color, mark};
use super::rows::{self, Align};
use super::state::State;

/// Spaces between columns.
const GAP: u16 = 2;
/// Maximum width of any column except the last.
const MAX_COLUMN_WIDTH: usize = 60;

pub(super) fn draw(frame: &mut Frame<'_>, state: &State, area: Rect) {
    let table = &state.table;
    if table.rows.is_empty() {
        let why = if state.filter.is_empty() { "none" } else { "no rows match the filter" };
        frame.render_widget(Text::from(why).dim(), area);
        return;
    }
    // Unhealthy rows get a marker, so that color is not the only signal. The marker column is
    // omitted if all rows are healthy.
    let marked = table.rows.iter().any(|row| row.level != Level::Good);
    let widths = widths(table, marked);
    let shown = columns_that_fit(&widths, area.width);
    let limits = widths[..shown].iter().enumerate().map(|(at, width)| {
        let last = at + 1 == shown && table.head[at].1 == Align::Text;
        if last { Constraint::Fill(1) } else { Constraint::Length(*width) }
    });
    let sort = state.sort().map(|sort| sort.column);
    let names = table.head[..shown].iter().enumerate().map(|(at, (name, align))| {
        let name = if at == 0 && marked { format!("   {name}") } else { (*name).to_owned() };
        let cell = Cell::from(aligned(name, *align));
        if sort == Some(at) { cell.reversed() } else { cell }
    });
    let rows = table.rows.iter().enumerate().skip(state.first).take(state.page);
    let rows = rows.map(|(at, row)| {
        let style = color(state, row.level);
        let style = if at == state.selected { style.reversed() } else { style };
        Row::new(cells(row, marked, &table.head[..shown])).style(style)
    });
    let header = Row::new(names).style(Style::new().bold());
    frame.render_widget(Table::new(rows, limits).header(header).column_spacing(GAP), area);
}

fn cells<'a>(
    row: &'a rows::Row,
    marked: bool,
    head: &'a [(&str, Align)],
) -> impl Iterator<Item = Cell<'a>> {
    row.cells.iter().zip(head).enumerate().map(move |(at, (cell, (_, align)))| {
        let text = match at {
            0 if marked => format!("{:<3}{}", mark(row.level), cell.text),
            _ => cell.text.clone(),
        };
        Cell::from(aligned(text, *align))
    })
}

fn aligned(text: String, align: Align) -> Text<'static> {
    Text::from(text).alignment(match align {
        Align::Text => Alignment::Left,
        Align::Number => Alignment::Right,
    })
}

fn widths(table: &rows::Table, marked: bool) -> Vec<u16> {
    let width = |(at, (name, _)): (usize, &(&str, Align))| {
        let cells = table.rows.iter().map(|row| Span::raw(&*row.cells[at].text).width());
        let widest = cells.max().unwrap_or(0).min(MAX_COLUMN_WIDTH).max(name.len());
        (widest + if at == 0 && marked { 3 } else { 0 }) as u16
    };
    table.head.iter().enumerate().map(width).collect()
}

/// Returns how many columns fit, at least two. The last one may be truncated.
fn columns_that_fit(widths: &[u16], available: u16) -> usize {
    const MIN_LAST_WIDTH: u16 = 10;
    let mut taken = 0;
    let fits = |width: &&u16| {
        let fits = taken + (**width).min(MIN_LAST_WIDTH) <= available;
        taken += **width + GAP;
        fits
    };
    widths.iter().take_while(fits).count().max(2).min(widths.len())
}
