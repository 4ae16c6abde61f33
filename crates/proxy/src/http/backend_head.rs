//! A request as its backend receives it.

use std::borrow::Cow;

use tidegate_http::message::Field;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::sink::{FieldSink, HeadSink};

use super::route::RouteEdits;
use crate::upstream::Lease;

/// Stands for the backend's host in a head that is built before a backend is selected.
pub(super) const PENDING_HOST: &str = "{backend_host}";

/// The head after the route's edits. The cache matches `Vary` against it rather than against the
/// client's head, because the backend chose its response by these headers.
///
/// In a header whose edit uses `{backend_host}`, every other `{` is doubled until a backend is
/// selected. A client's text is therefore never taken for the placeholder, even on another node.
#[derive(Clone, Debug, Default)]
pub(super) struct BackendHead {
    pub(super) path: String,
    pub(super) query: Option<String>,
    pub(super) fields: HeaderList,
}

impl BackendHead {
    /// Collects the head that `write` encodes. Its second argument is the text for `{backend_host}`.
    pub(super) fn new(edits: &RouteEdits, write: impl Fn(&mut Self, &'static str)) -> Self {
        let mut head = BackendHead::default();
        write(&mut head, "a");
        if edits.backend_host_headers.is_empty() {
            return head;
        }
        // With another host of one byte, the head differs exactly where the edits have written it.
        let (mut other, mut fields) = (BackendHead::default(), HeaderList::default());
        write(&mut other, "b");
        for (field, other) in head.fields.iter().zip(other.fields.iter()) {
            if edits.writes_backend_host(field.name) {
                fields.add_with(field.name, |out| mark_hosts(out, field.value, other.value));
            } else {
                fields.add(field.name, field.value);
            }
        }
        BackendHead { fields, ..head }
    }

    /// Completes the headers in which `edits` use `{backend_host}`.
    pub(super) fn for_backend(&self, lease: &Lease, edits: &RouteEdits) -> Cow<'_, Self> {
        if edits.backend_host_headers.is_empty() {
            return Cow::Borrowed(self);
        }
        let (host, mut fields) = (lease.configured_host(), HeaderList::default());
        for field in self.fields.iter() {
            if edits.writes_backend_host(field.name) {
                fields.add_with(field.name, |out| insert_host(out, field.value, &host));
            } else {
                fields.add(field.name, field.value);
            }
        }
        Cow::Owned(BackendHead { path: self.path.clone(), query: self.query.clone(), fields })
    }

    /// Writes a GET request with the headers for which `keep` is true, followed by `added`.
    pub(super) fn write<'f>(
        &self,
        out: &mut impl HeadSink,
        keep: impl Fn(&str) -> bool,
        added: impl Iterator<Item = Field<'f>>,
    ) {
        out.start_request("GET", &self.path, self.query.as_deref());
        out.add_all(self.fields.iter().filter(|field| keep(field.name)));
        out.add_all(added);
        out.end_head();
    }
}

impl FieldSink for BackendHead {
    fn add_if(&mut self, name: &str, write: impl FnOnce(&mut Vec<u8>) -> bool) -> bool {
        self.fields.add_if(name, write)
    }
}

impl HeadSink for BackendHead {
    fn start_request(&mut self, _: &str, path: &str, query: Option<&str>) {
        (self.path, self.query) = (path.to_owned(), query.map(str::to_owned));
    }

    fn start_response(&mut self, _: u16, _: &str) {}

    fn end_head(&mut self) {}
}

/// Writes `value` with [`PENDING_HOST`] wherever it differs from `other`, and doubles each `{`.
fn mark_hosts(out: &mut Vec<u8>, value: &[u8], other: &[u8]) {
    for (byte, other) in value.iter().zip(other) {
        match byte {
            _ if byte != other => out.extend_from_slice(PENDING_HOST.as_bytes()),
            b'{' => out.extend_from_slice(b"{{"),
            _ => out.push(*byte),
        }
    }
}

/// Writes the result of [`mark_hosts`] as the backend at `host` receives it.
fn insert_host(out: &mut Vec<u8>, mut value: &[u8], host: &str) {
    while let Some((byte, rest)) = value.split_first() {
        if let Some(rest) = value.strip_prefix(PENDING_HOST.as_bytes()) {
            out.extend_from_slice(host.as_bytes());
            value = rest;
        } else {
            out.push(*byte);
            value = value.strip_prefix(b"{{").unwrap_or(rest);
        }
    }
}
