//! A request as its backend receives it.

use std::borrow::Cow;

use tidegate_http::message::Field;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::sink::{FieldSink, HeadSink};

use super::route::RouteEdits;
use crate::upstream::Lease;

/// Stands for the backend's host in a head that is built before a backend is selected.
pub(super) const PENDING_HOST: &[u8] = b"{backend_host}";

/// The head after the route's edits. The cache matches `Vary` against it rather than against the
/// client's head, because the backend chose its response by these headers.
#[derive(Clone, Debug, Default)]
pub(super) struct BackendHead {
    pub(super) path: String,
    pub(super) query: Option<String>,
    pub(super) fields: HeaderList,
}

impl BackendHead {
    /// Replaces [`PENDING_HOST`] in the headers to which `edits` has written it.
    pub(super) fn for_backend(&self, lease: &Lease, edits: &RouteEdits) -> Cow<'_, Self> {
        let names = &edits.backend_host_headers;
        if names.is_empty() {
            return Cow::Borrowed(self);
        }
        let (host, mut fields) = (lease.configured_host(), HeaderList::default());
        for field in self.fields.iter() {
            if names.iter().any(|name| name.eq_ignore_ascii_case(field.name)) {
                fields.add(field.name, &insert_host(field.value, &host));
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

fn insert_host(mut value: &[u8], host: &str) -> Vec<u8> {
    let mut out = Vec::new();
    while let Some(start) = value.windows(PENDING_HOST.len()).position(|text| text == PENDING_HOST)
    {
        out.extend_from_slice(&value[..start]);
        out.extend_from_slice(host.as_bytes());
        value = &value[start + PENDING_HOST.len()..];
    }
    out.extend_from_slice(value);
    out
}
