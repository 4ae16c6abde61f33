//! Finds the value at one path in a stream of JSON documents.
//!
//! The scanner follows strings and brackets, and does not validate the rest. Otherwise a client
//! could avoid its charge by provoking deep nesting, invalid UTF-8 or Python's `NaN`.

use std::borrow::Cow;
use std::sync::Arc;

use super::Cost;

/// Maximum length of one name in a path, in bytes.
pub const MAX_NAME_LEN: usize = 64;

/// Fits the longest name with its quotes, even if each byte is written as `\u00XX`.
const MAX_TOKEN_LEN: usize = 6 * MAX_NAME_LEN + 2;

/// The scanning state. Its size depends only on the path.
#[derive(Debug)]
pub struct JsonScanner {
    path: Arc<[String]>,
    state: State,
    /// The open containers that are on the path, starting with the root.
    containers: Vec<Container>,
    /// The number of open containers that are not on the path.
    skipped_depth: u64,
    next: Role,
    /// The current string or literal. It is cut off one byte after [`MAX_TOKEN_LEN`].
    token: Vec<u8>,
    /// The cost in the current document.
    current: Cost,
    /// The last cost in the earlier documents.
    earlier: Cost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    BetweenTokens,
    String,
    /// After a backslash in a string.
    Escape,
    /// In a number or keyword that is on the path.
    Literal,
    NotJson,
}

#[derive(Debug)]
enum Container {
    Object,
    Array { index: u64 },
}

/// The meaning of the next token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// A member name in an object on the path.
    Name,
    /// A value on the path.
    Selected,
    Ignored,
}

impl JsonScanner {
    /// Creates a scanner for `path`, which lists member names and array indexes.
    pub fn new(path: Arc<[String]>) -> Self {
        JsonScanner {
            path,
            state: State::BetweenTokens,
            containers: Vec::new(),
            skipped_depth: 0,
            next: Role::Ignored,
            token: Vec::new(),
            current: Cost::Missing,
            earlier: Cost::Missing,
        }
    }

    /// Scans the next bytes, and returns the last cost so far.
    pub fn scan(&mut self, mut data: &[u8]) -> Cost {
        while let Some(&byte) = data.first() {
            let consumed = match self.state {
                State::NotJson => data.len(),
                State::String => self.scan_string(data),
                State::Literal => self.scan_literal(data),
                State::Escape => {
                    self.extend_token(&[byte]);
                    self.state = State::String;
                    1
                }
                State::BetweenTokens => {
                    self.start_token(byte);
                    1
                }
            };
            data = &data[consumed..];
        }
        self.cost()
    }

    pub(super) fn cost(&self) -> Cost {
        self.current.or(self.earlier)
    }

    /// Prepares for the next document, even if the current document is incomplete.
    pub(super) fn end_document(&mut self) {
        (self.earlier, self.current) = (self.cost(), Cost::Missing);
        (self.state, self.skipped_depth) = (State::BetweenTokens, 0);
        self.containers.clear();
        self.token.clear();
    }

    /// Handles a byte between tokens, which is whitespace, punctuation or the start of a value.
    fn start_token(&mut self, byte: u8) {
        let is_root = self.containers.is_empty();
        match byte {
            b' ' | b'\t' | b'\r' | b'\n' => {}
            b'{' => self.open(Container::Object),
            b'[' => self.open(Container::Array { index: 0 }),
            // A byte order mark, or the record separator of RFC 7464.
            0xef | 0xbb | 0xbf | 0x1e if is_root => {}
            _ if is_root => self.state = State::NotJson,
            b'}' | b']' => self.close(),
            b',' if self.skipped_depth == 0 => self.start_item(),
            b':' => {}
            b'"' => {
                self.extend_token(&[byte]);
                self.state = State::String;
            }
            _ if self.next == Role::Selected => {
                self.extend_token(&[byte]);
                self.state = State::Literal;
            }
            _ => {}
        }
    }

    /// Enters an object or array. It is tracked only if it lies on the path to the cost. Otherwise
    /// only its depth is counted, so that its content can be skipped.
    fn open(&mut self, container: Container) {
        if self.is_at_cost() {
            // The cost must be a number, not a container.
            self.current = Cost::Invalid;
        } else if self.containers.is_empty() || self.next == Role::Selected {
            self.containers.push(container);
            return self.start_item();
        }
        self.skipped_depth += 1;
        self.next = Role::Ignored;
    }

    /// Leaves an object or array. Leaving the root ends the document.
    fn close(&mut self) {
        self.next = Role::Ignored;
        if self.skipped_depth > 0 {
            self.skipped_depth -= 1;
        } else if self.containers.pop().is_some() && self.containers.is_empty() {
            self.end_document();
        }
    }

    /// Starts the next member or element of the innermost container on the path.
    fn start_item(&mut self) {
        let wanted = self.path.get(self.containers.len() - 1);
        self.next = match self.containers.last_mut() {
            Some(Container::Array { index }) => {
                let is_wanted = wanted.is_some_and(|name| name.parse::<u64>() == Ok(*index));
                *index += 1;
                if is_wanted { Role::Selected } else { Role::Ignored }
            }
            _ => Role::Name,
        };
    }

    /// Consumes `data` up to and including the next quote or backslash, and returns that length.
    fn scan_string(&mut self, data: &[u8]) -> usize {
        let end = data.iter().position(|byte| matches!(byte, b'"' | b'\\'));
        let length = end.map_or(data.len(), |end| end + 1);
        self.extend_token(&data[..length]);
        match end.map(|end| data[end]) {
            Some(b'"') => self.end_token(),
            Some(_) => self.state = State::Escape,
            None => {}
        }
        length
    }

    /// Consumes `data` up to the next delimiter, and returns that length.
    fn scan_literal(&mut self, data: &[u8]) -> usize {
        let end = data.iter().position(|byte| b",}] \t\r\n".contains(byte));
        let length = end.unwrap_or(data.len());
        self.extend_token(&data[..length]);
        if end.is_some() {
            self.end_token();
        }
        length
    }

    /// Appends `bytes` to the current token, unless it is ignored. One byte beyond the limit is
    /// kept to mark an oversized token.
    fn extend_token(&mut self, bytes: &[u8]) {
        if self.next != Role::Ignored {
            let room = MAX_TOKEN_LEN + 1 - self.token.len();
            self.token.extend_from_slice(&bytes[..bytes.len().min(room)]);
        }
    }

    /// Handles a complete string or literal. A member name on the path selects the next value, and
    /// a value at the end of the path becomes the cost.
    fn end_token(&mut self) {
        let wanted = self.path.get(self.containers.len() - 1).map(String::as_bytes);
        let is_wanted_name = self.next == Role::Name
            && decode(&self.token).is_some_and(|name| Some(&*name) == wanted);
        // A repeated name replaces the earlier member, as in most JSON libraries.
        if is_wanted_name {
            self.current = Cost::Missing;
        } else if self.is_at_cost() && self.token != b"null" {
            self.current = decode(&self.token).map_or(Cost::Invalid, |text| Cost::parse(&text));
        }
        self.next = if is_wanted_name { Role::Selected } else { Role::Ignored };
        self.state = State::BetweenTokens;
        self.token.clear();
    }

    /// Whether the next value is at the end of the path.
    fn is_at_cost(&self) -> bool {
        self.next == Role::Selected && self.containers.len() == self.path.len()
    }
}

/// Removes the quotes and escapes of a string. Returns `None` for an invalid or oversized token.
fn decode(token: &[u8]) -> Option<Cow<'_, [u8]>> {
    match token {
        _ if token.len() > MAX_TOKEN_LEN => None,
        _ if token.contains(&b'\\') => {
            serde_json::from_slice::<String>(token).ok().map(|text| text.into_bytes().into())
        }
        [b'"', text @ .., b'"'] => Some(text.into()),
        _ => Some(token.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_does_not_grow_with_names_values_or_nesting() {
        for (start, filler) in [("{\"", b'a'), ("{\"a\":", b'1'), ("{\"a\":", b'['), ("", b'{')] {
            let mut scanner = JsonScanner::new(["a".to_owned()].into());
            scanner.scan(start.as_bytes());
            for _ in 0..256 {
                scanner.scan(&[filler; 4096]);
            }
            assert!(scanner.token.capacity() + scanner.containers.capacity() < 1024);
        }
    }
}
