//! Regex captures in templates. The client chooses their text, so each one is encoded for its
//! position, and none may be part of a URL's host.

use super::{EditVariable, Kind, Part, Template, TemplateError, Values, write_uri};
use crate::uri::path::{is_pchar, is_unreserved};

/// Where a capture appears, which determines the delimiters that it must not contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Path,
    /// In the query or the fragment.
    Query,
    /// In a header value, where `;` and `,` would start an attribute or another list element.
    Header,
    /// In the value of the `Host` header.
    Host,
}

impl Template {
    /// Parses the template of a `rewrite`. Its output is a path with an optional query.
    pub(crate) fn parse_rewrite(text: &str) -> Result<Self, TemplateError> {
        let mut template = match Template::parse_redirect(text) {
            Ok(template) if template.kind == Kind::Path && !text.contains('#') => template,
            Ok(_) | Err(TemplateError::NotAUrl) => return Err(TemplateError::NotAPath),
            Err(error) => return Err(error),
        };
        let mut has_query = false;
        for part in &mut template.parts {
            has_query |= part.starts_query();
            match part {
                // Capture 0 is the whole path. As a capture, it gets the escaping of a query value.
                Part::Path if has_query => *part = Part::Capture(0, Position::Query),
                Part::Text(_) | Part::Path | Part::Query(_) | Part::Capture(..) => {}
                _ => return Err(TemplateError::NotInTarget),
            }
        }
        Ok(template)
    }

    /// Restricts the captures and the `{backend}` of a template to the characters of a host name.
    #[must_use]
    pub fn for_host(mut self) -> Self {
        for part in &mut self.parts {
            match part {
                Part::Capture(_, position) => *position = Position::Host,
                Part::Edit(variable) if **variable == EditVariable::Backend => {
                    **variable = EditVariable::BackendHost
                }
                _ => {}
            }
        }
        self
    }

    /// The highest capture group that the template uses, or 0.
    pub fn max_group(&self) -> usize {
        let group = |part: &Part| if let Part::Capture(group, _) = part { *group } else { 0 };
        self.parts.iter().map(group).max().unwrap_or(0)
    }

    /// Whether the template is a path that an empty capture could turn into `//host`.
    pub(super) fn is_path_with_captures(&self) -> bool {
        self.max_group() > 0 && matches!(self.parts.first(), Some(Part::Text(text)) if text == "/")
    }

    /// Whether the template has a `?` or `{query}`.
    pub(crate) fn has_query(&self) -> bool {
        self.parts.iter().any(Part::starts_query)
    }
}

impl Part {
    /// Whether the text after this part may be in the query or the fragment of a URL.
    pub(super) fn starts_query(&self) -> bool {
        match self {
            Part::Text(text) => text.contains(['?', '#']),
            part => matches!(part, Part::Query(_)),
        }
    }
}

impl Position {
    /// Appends capture `group` to the template's output, which starts at `start` in `out`.
    pub(super) fn write(self, out: &mut Vec<u8>, start: usize, group: usize, values: &Values<'_>) {
        let mut text = match (group, values.captures) {
            (0, _) => values.path,
            (_, Some(captures)) => captures.get(group),
            (_, None) => "",
        };
        // A leading `//` would name a host.
        if self != Position::Query && out[start..].ends_with(b"/") {
            text = text.trim_start_matches('/');
        }
        // Escape the characters with which a client could add a parameter or a list element.
        let delimiters: &[u8] = match self {
            Position::Path => b"",
            Position::Query => b"&+;=",
            Position::Header => b";,",
            Position::Host => return write_uri(out, text, is_unreserved),
        };
        write_uri(out, text, |byte| {
            (is_pchar(byte) || byte == b'/') && !delimiters.contains(&byte)
        });
    }
}

/// Creates the part for capture `group`, which follows the parts `before`. Fails if the capture
/// would be in the host of a URL, where a client could use it to choose the site.
pub(super) fn parse(group: usize, before: &[Part]) -> Result<Part, TemplateError> {
    // Only literal text and `{path}` are certain to end a host. Other values can be empty.
    let last_delimiter = before.iter().rev().find_map(|part| match part {
        Part::Text(text) => text.rfind(['/', '?', '#']).map(|index| &text[..=index]),
        Part::Path => Some("/"),
        _ => None,
    });
    match last_delimiter.is_some_and(|text| text.ends_with("//")) {
        true => Err(TemplateError::CaptureInHost(group)),
        false => Ok(Part::Capture(group, Position::Header)),
    }
}
