//! Reads a file of `networks:`, which has one address or network on each line.

use std::io::ErrorKind;
use std::path::Path;

use ipnet::IpNet;
use tidegate_base::common::file::{open, read_text};
use tidegate_limits::NetworkList;

use crate::error::Problem;
use crate::scalars::ConfigScalar as _;

/// Maximum file size. It leaves room for a million IPv6 networks with short comments.
pub(super) const MAX_BYTES: u64 = 64 << 20;
/// Maximum number of invalid lines reported.
const MAX_REPORTED: usize = 20;

/// Reads the file at `path`.
///
/// # Errors
///
/// Returns the read error, or errors for the first invalid lines.
pub(super) fn read(path: &Path) -> Result<NetworkList, Vec<Problem>> {
    let text = open(path).and_then(|file| read_text(file, MAX_BYTES)).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::InvalidData => "save it as UTF-8",
            _ => Problem::read_hint(&error),
        };
        vec![Problem::new(format!("{} cannot be read: {error}", path.display()), hint)]
    })?;
    parse(path, &text)
}

/// Parses the `text` of the file at `path`.
pub(super) fn parse(path: &Path, text: &str) -> Result<NetworkList, Vec<Problem>> {
    let (mut networks, mut problems) = (Vec::new(), Vec::new());
    for (index, line) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
        match parse_line(line) {
            Ok(network) => networks.extend(network),
            Err(_) if problems.len() == MAX_REPORTED => break,
            // The line is not quoted, because the path may name a file of secrets by mistake.
            Err(cause) => problems.push(Problem::new(
                format!("{}:{}: {cause}", path.display(), index + 1),
                "write one entry such as `192.0.2.0/24` on each line, and start comments with `#`",
            )),
        }
    }
    if problems.is_empty() {
        Ok(NetworkList::new(networks, Some(path.to_owned())))
    } else {
        Err(problems)
    }
}

/// Returns `None` for a line without an entry.
fn parse_line(line: &str) -> Result<Option<IpNet>, &'static str> {
    let line = line.split('#').next().unwrap_or_default();
    // Published block lists start their comments with `;`.
    let (entry, comment) = line.split_once(';').unwrap_or((line, ""));
    let entry = entry.trim_matches(is_padding);
    if entry.is_empty() {
        return Ok(None);
    }
    if starts_with_network(comment) {
        return Err("the line has more than one network");
    }
    match IpNet::parse(entry) {
        Ok(network) => Ok(Some(network)),
        Err(_) if starts_with_network(entry) => Err("the line continues after its network"),
        Err(_) => Err("the line is not an IP address or a network"),
    }
}

fn starts_with_network(text: &str) -> bool {
    let mut words = text.split(is_padding);
    words.find(|word| !word.is_empty()).is_some_and(|word| IpNet::parse(word).is_ok())
}

/// Whether editors, spreadsheets or the concatenation of files can leave `c` around an entry.
fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\'' | ',' | ';' | '\u{feff}' | '\u{200b}' | '\u{1a}')
}
