//! Reads the parameters of a query string, as HTML forms encode them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};
pub use tidegate_base::common::text::percent::form_decode as decode_component;

/// All characters but the unreserved ones (RFC 3986, section 2.3), for encoding a name or a value.
pub(crate) const NON_UNRESERVED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// One parameter, still percent-encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parameter<'q> {
    /// The text before the first `=`.
    pub name: &'q str,
    /// The text after the first `=`. It is empty if there is no `=`.
    pub value: &'q str,
}

/// The parameters of `query` in order, split at each of `separators`.
pub fn parameters<'q>(
    query: &'q str,
    separators: &'static [char],
) -> impl Iterator<Item = Parameter<'q>> {
    query.split(separators).filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Parameter { name, value }
    })
}

/// The name under which PHP stores the parameter with the decoded `name`. PHP ignores leading spaces
/// and everything from a NUL byte, and replaces spaces, dots and unclosed brackets with underscores.
pub(crate) fn php_name(name: &[u8]) -> impl Iterator<Item = u8> {
    let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
    let is_array = name.contains(&b']');
    name.iter().skip_while(|byte| **byte == b' ').map(move |byte| match *byte {
        b' ' | b'.' => b'_',
        b'[' if !is_array => b'_',
        other => other,
    })
}
