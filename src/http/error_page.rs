//! Custom error pages with placeholders.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::accept::{Accept, Format};
use super::encode;

/// Error pages by status. If a status has several pages, the client's `Accept` selects one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorPages(BTreeMap<u16, Vec<Arc<ErrorPage>>>);

impl ErrorPages {
    /// Sets the pages for responses with `status`.
    pub fn set(&mut self, status: u16, pages: Vec<Arc<ErrorPage>>) {
        self.0.insert(status, pages);
    }

    /// Selects the page for a client. Returns `None` if the built-in body should be used.
    pub fn choose(&self, status: u16, accept: Accept) -> Option<&ErrorPage> {
        let pages = self.0.get(&status)?;
        let of = |format| pages.iter().find(|page| page.format == format);
        of(accept.best_of(|format| of(format).is_some())?).map(Arc::as_ref)
    }
}

/// A page that replaces the body of a local response.
///
/// `{status}`, `{reason}` and `{request_id}` are substituted. Other braces are left unchanged,
/// because styles and scripts use them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorPage {
    format: Format,
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Status,
    Reason,
    RequestId,
}

impl ErrorPage {
    /// Parses a page in the given format.
    pub fn new(format: Format, text: &str) -> Self {
        let places = [
            ("{status}", Part::Status),
            ("{reason}", Part::Reason),
            ("{request_id}", Part::RequestId),
        ];
        let (mut parts, mut rest) = (Vec::new(), text);
        let next = |rest: &str| {
            let found =
                places.iter().filter_map(|(sign, part)| Some((rest.find(sign)?, sign, part)));
            found.min_by_key(|(at, ..)| *at).map(|(at, sign, part)| (at, sign.len(), part.clone()))
        };
        while let Some((at, length, part)) = next(rest) {
            parts.extend([Part::Text(rest[..at].to_owned()), part]);
            rest = &rest[at + length..];
        }
        parts.push(Part::Text(rest.to_owned()));
        Self { format, parts }
    }

    /// The format of the page.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Writes the page with its placeholders substituted.
    pub fn write(&self, out: &mut Vec<u8>, status: u16, reason: &str, request_id: &str) {
        let escape = |out: &mut Vec<u8>, text: &str| match self.format {
            Format::Html => encode::html(out, text),
            Format::Json => encode::json(out, text),
            // Plain text needs no escaping.
            Format::Text => out.extend_from_slice(text.as_bytes()),
        };
        for part in &self.parts {
            match part {
                Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                Part::Status => encode::number(out, status.into()),
                Part::Reason => escape(out, reason),
                Part::RequestId => escape(out, request_id),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::message::Field;

    fn filled(format: Format, text: &str) -> String {
        let mut out = Vec::new();
        ErrorPage::new(format, text).write(&mut out, 502, "a<b", "i\"d");
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn places_are_filled_in_escaped_for_the_type_of_the_page() {
        let text = "{status}{reason}: {request_id}{status}";
        assert_eq!(filled(Format::Html, text), "502a&lt;b: i&quot;d502");
        assert_eq!(filled(Format::Json, text), "502a<b: i\\\"d502");
        assert_eq!(filled(Format::Text, text), "502a<b: i\"d502");
    }

    #[test]
    fn other_braces_stay() {
        let text = "body{color:red} {{status}} {Status} {status {";
        assert_eq!(filled(Format::Html, text), "body{color:red} {502} {Status} {status {");
        assert_eq!(filled(Format::Html, ""), "");
    }

    #[test]
    fn a_client_is_shown_the_page_of_the_status_that_it_can_read() {
        let page = |format| Arc::new(ErrorPage::new(format, ""));
        let mut pages = ErrorPages::default();
        pages.set(502, vec![page(Format::Html)]);
        pages.set(503, vec![page(Format::Html), page(Format::Json)]);
        let accept =
            |value: &'static str| Accept::by(&[Field { name: "Accept", value: value.as_bytes() }]);
        let shown = |status, accept| pages.choose(status, accept).map(ErrorPage::format);
        assert_eq!(shown(502, Accept::ANYTHING), Some(Format::Html));
        assert_eq!(shown(502, accept("application/json")), None);
        assert_eq!(shown(503, accept("application/json")), Some(Format::Json));
        assert_eq!(shown(503, accept("text/html, */*;q=0.1")), Some(Format::Html));
        assert_eq!(shown(504, Accept::ANYTHING), None);
    }
}
