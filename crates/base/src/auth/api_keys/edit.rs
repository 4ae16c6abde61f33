//! Adds, revokes and reinstates keys in a file. Other rows, comments and the separator stay unchanged.

use std::collections::BTreeMap;
use std::ops::Range;

use super::columns::{Columns, cell};
use super::error::InvalidLine;
use super::hash::KeyHash;
use super::marks::{self, Mark, MarkLine};
use super::store::ApiKeys;
use crate::common::text::table::{Rows, format_row};

/// The values of a row by lowercase column name. The last value for a name applies.
type Cells = Vec<(String, String)>;

/// Returns `text` with a row for a new key of `user`. `settings` are values by lowercase column
/// name. The other claims come from the user's last row, so that a rotation keeps the user's plan.
///
/// # Errors
/// The first invalid line of the result, in which the new key would not work.
pub fn add(
    text: &str,
    user: &str,
    hash: KeyHash,
    settings: &[(String, String)],
) -> Result<String, InvalidLine> {
    let mut cells = Cells::new();
    let mut rows = Rows::new(text);
    if let Some(header) = rows.next() {
        let columns = Columns::parse(&header)?;
        let rows = rows.filter_map(|row| row.cells.ok());
        let previous =
            rows.filter(|cells| cell(cells, columns.user) == user).last().unwrap_or_default();
        for &index in &columns.claims {
            cells.push((columns.names[index].clone(), cell(&previous, index).to_owned()));
        }
    }
    cells.push(("user".to_owned(), user.to_owned()));
    cells.extend_from_slice(settings);
    append_rows(text, &[(hash, cells)])
}

/// Replaces each row that matches both `user` and `id` with a revocation mark. Returns the new text
/// and the number of revoked keys. A filter that is `None` matches every row. Invalid rows do not
/// prevent a revocation.
///
/// # Errors
/// The header is invalid.
pub fn revoke(
    text: &str,
    user: Option<&str>,
    id: Option<&str>,
    now_ms: u64,
) -> Result<(String, usize), InvalidLine> {
    let mut rows = Rows::new(text);
    let Some(header) = rows.next() else { return Ok((text.to_owned(), 0)) };
    let columns = Columns::parse(&header)?;
    let time_ms = next_time(&marks::in_file(text), now_ms);
    let (mut edits, line_end) = (Vec::new(), line_end(text));
    for row in rows {
        let Ok(cells) = row.cells else { continue };
        let hash = KeyHash::parse(cell(&cells, columns.hash));
        if user.is_some_and(|user| user != cell(&cells, columns.user))
            || id.is_some_and(|id| !hash.is_some_and(|hash| has_id(hash, id)))
        {
            continue;
        }
        let named = columns.names.iter().zip(&cells).map(|(name, value)| (&**name, &**value));
        let kept =
            named.filter(|(name, value)| !matches!(*name, "" | "sha256") && !value.is_empty());
        let line = match hash {
            Some(hash) => Mark { hash, time_ms, is_revoked: true }.to_line(kept) + line_end,
            // The cell may contain a key in plaintext, so nothing is kept.
            None => String::new(),
        };
        edits.push((row.span, line));
    }
    Ok((replace_spans(text, &edits), edits.len()))
}

/// Undoes the latest revocation that matches both `user` and `id`. Returns the new text and the
/// number of reinstated keys. Earlier revocations stay, because those keys may have leaked.
///
/// # Errors
/// The first invalid line.
pub fn reinstate(
    text: &str,
    user: Option<&str>,
    id: Option<&str>,
    now_ms: u64,
) -> Result<(String, usize), InvalidLine> {
    let keys = parse(text)?;
    let mut lines = marks::in_file(text);
    let time_ms = next_time(&lines, now_ms);
    let line_for = |hash| Mark { hash, time_ms, is_revoked: false }.to_line([]);
    // A file from before the revocation still has the row, and needs only the mark.
    if let Some(id) = id
        && let Some(key) = keys.listed().find(|key| has_id(key.id, id))
        && user.is_none_or(|user| user == key.user)
    {
        return Ok((with_final_line_end(text) + &line_for(key.id) + line_end(text), 1));
    }
    lines.retain(|line| {
        keys.marks().is_revoked(line.mark.hash)
            && id.is_none_or(|id| has_id(line.mark.hash, id))
            && user.is_none_or(|user| line.cells().contains(&("user".into(), user.into())))
    });
    let latest = lines.iter().map(|line| line.mark.time_ms).max();
    lines.retain(|line| Some(line.mark.time_ms) == latest);
    let edits = lines.iter().map(|line| (line.span.clone(), line_for(line.mark.hash)));
    let edited = replace_spans(text, &Vec::from_iter(edits));
    let mut rows = BTreeMap::from_iter(lines.iter().map(|line| (line.mark.hash, line.cells())));
    let count = rows.len();
    // A merged file can have the row in addition to its mark.
    for key in parse(&edited)?.listed() {
        rows.remove(&key.id);
    }
    Ok((append_rows(&edited, &Vec::from_iter(rows))?, count))
}

/// Appends a row for each key, and adds the columns that the header lacks.
fn append_rows(text: &str, keys: &[(KeyHash, Cells)]) -> Result<String, InvalidLine> {
    let (mut edited, line_end) = (with_final_line_end(text), line_end(text));
    let mut rows = Rows::new(text);
    let separator = rows.separator();
    let Some(header) = rows.next() else {
        // The file has no rows yet, so write a header and start again.
        return append_rows(&format!("{edited}user{separator}sha256{line_end}"), keys);
    };
    let mut columns = Columns::parse(&header)?;
    let mut new_columns = String::new();
    for (hash, values) in keys {
        let hash = hash.to_string();
        let mut cells = vec![""; columns.names.len()];
        for (name, value) in values {
            if let Some(index) = columns.names.iter().position(|known| known == name) {
                cells[index] = value;
            } else {
                // The empty first cell produces the separator before the new column's name.
                new_columns += &format_row(["", name.as_str()], separator);
                columns.names.push(name.clone());
                cells.push(value);
            }
        }
        cells[columns.hash] = &hash;
        edited += &(format_row(cells, separator) + line_end);
    }
    edited.insert_str(text[..header.span.end].trim_end_matches(['\r', '\n']).len(), &new_columns);
    parse(&edited)?;
    Ok(edited)
}

/// A time after all marks in `lines`, even if a wrong clock wrote one of them.
fn next_time(lines: &[MarkLine<'_>], now_ms: u64) -> u64 {
    lines.iter().map(|line| line.mark.time_ms + 1).fold(now_ms, u64::max)
}

/// Applies `edits`, which are in the order of the text.
fn replace_spans(text: &str, edits: &[(Range<usize>, String)]) -> String {
    let (mut edited, mut copied) = (String::new(), 0);
    for (span, replacement) in edits {
        edited.push_str(&text[copied..span.start]);
        edited.push_str(replacement);
        copied = span.end;
    }
    edited + &text[copied..]
}

fn parse(text: &str) -> Result<ApiKeys, InvalidLine> {
    ApiKeys::parse(text).map_err(|errors| errors[0])
}

fn has_id(hash: KeyHash, id: &str) -> bool {
    hash.id().eq_ignore_ascii_case(id)
}

fn line_end(text: &str) -> &'static str {
    if text.contains("\r\n") { "\r\n" } else { "\n" }
}

fn with_final_line_end(text: &str) -> String {
    let is_complete = text.is_empty() || text.ends_with(['\r', '\n']);
    [text, if is_complete { "" } else { line_end(text) }].concat()
}
