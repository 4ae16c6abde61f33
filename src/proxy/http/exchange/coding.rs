//! Answers that a route compresses.

use std::borrow::Cow;

use crate::http::compression::{Change, Coding, Encoder};
use crate::http::edits::Edits;
use crate::http::field_name::same;
use crate::http::message::{Field, Framing, ResponseHead};
use crate::proxy::http::chunks::Body;
use crate::proxy::http::coded::CodedBody;

use super::Exchange;

/// What becomes of an answer that is coded, or would be for another client.
pub(super) struct Recoding {
    change: Change,
    /// `None`: its body, if there is one, passes as it is.
    encoder: Option<Encoder>,
}

impl Exchange<'_> {
    /// What a coding makes of the answer, on a route with these `edits`; `None`: nothing.
    pub(super) fn recoding(&self, head: &ResponseHead<'_>, edits: &Edits) -> Option<Recoding> {
        let plan = self.options().compression.as_ref()?;
        // The route says how its backends have coded their answers, where they do not.
        if edits.writes("Content-Encoding") {
            return None;
        }
        let change = plan.change(head, self.request.coding, || self.known_tags())?;
        let worth = match head.body {
            Framing::None => return Some(Recoding { change, encoder: None }),
            Framing::Length(length) => Some(length),
            // Thousands of them may rest, and each event is like the one before.
            _ if has_events(head) => Some(0),
            Framing::Chunked | Framing::UntilClose => None,
        };
        // Without memory for it, the answer passes as it came.
        let encoder = change.coding.map(|coding| Encoder::new(coding, worth)).transpose().ok()?;
        Some(Recoding { change, encoder })
    }

    /// The request's `If-None-Match`, of what its backend got.
    fn known_tags(&self) -> Vec<u8> {
        self.request.look_at_fields(|fields| {
            let tags = fields.iter().filter(|field| same(field.name, "if-none-match"));
            tags.flat_map(|field| [field.value, b","]).flatten().copied().collect()
        })
    }
}

/// Whether the body is a stream of events.
fn has_events(head: &ResponseHead<'_>) -> bool {
    let is = |value: &[u8]| {
        value.get(..17).is_some_and(|kind| kind.eq_ignore_ascii_case(b"text/event-stream"))
    };
    head.fields.iter().any(|field| same(field.name, "content-type") && is(field.value))
}

impl Recoding {
    /// The route's `edits` as they hold for the answer: that it is coded is not for them to change.
    pub(super) fn edits<'e>(&self, edits: &'e Edits) -> Cow<'e, Edits> {
        match self.change.coding {
            Some(_) => edits.sparing(|name| same(name, "content-encoding")),
            None => Cow::Borrowed(edits),
        }
    }

    /// How its body is coded here, if it is.
    pub(super) fn coding(&self) -> Option<Coding> {
        self.change.coding.filter(|_| self.encoder.is_some())
    }

    /// The answer's fields as the client gets them.
    pub(super) fn fields<'a>(&'a self, head: &ResponseHead<'a>) -> Vec<Field<'a>> {
        self.change.fields(head.fields)
    }

    /// The answer's head with these `fields`.
    pub(super) fn head<'a>(
        &self,
        head: &ResponseHead<'a>,
        fields: &'a [Field<'a>],
    ) -> ResponseHead<'a> {
        self.change.head(head, fields)
    }

    /// The body that came framed as `from` and goes on as `to`; `None`: it passes as it is.
    pub(super) fn into_body(
        self,
        from: Framing,
        to: Framing,
        max_header: usize,
    ) -> Option<Body<'static>> {
        let body = CodedBody::new(from, to, self.encoder?).with_max_header(max_header);
        Some(Body::coded(Box::new(body)))
    }
}
