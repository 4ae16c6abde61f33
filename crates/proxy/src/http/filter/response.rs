//! The state that filters can read and modify in a response.

use std::borrow::Cow;

use tidegate_http::cache::Content;
use tidegate_http::compression::HeaderChanges;
use tidegate_http::grpc::GrpcStatus;
use tidegate_http::local::RateLimit;
use tidegate_http::message::ResponseHead;
use tidegate_http::message::body::BodyFilter;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::rewriting::edits::Edits;

use crate::http::error::ProxyError;
use crate::http::response::reply::Reply;
use crate::session_record::SessionRecord;
use crate::worker::context::WorkerContext;

/// Where a response comes from.
#[derive(Clone, Copy)]
pub(in crate::http) enum ResponseSource<'r> {
    /// The head as the backend sent it.
    Backend(&'r ResponseHead<'r>),
    Local(&'r Reply),
}

/// A response on its way to the client. Its source is immutable, and the other fields are the edits
/// that the encoder applies to it.
pub(in crate::http) struct Response<'r> {
    pub(in crate::http) source: ResponseSource<'r>,
    /// The client's connection.
    pub(in crate::http) session: &'r SessionRecord,
    /// The worker that sends it.
    pub(in crate::http) worker: &'r WorkerContext,
    /// Headers to append.
    pub(in crate::http) added_headers: HeaderList,
    /// `added_headers` has headers for this client only, so shared caches must not store the
    /// response.
    pub(in crate::http) is_private: bool,
    /// The route's `response_headers`. [`Edits::also_remove`] removes more of the source's headers.
    pub(in crate::http) edits: Cow<'r, Edits>,
    /// How a backend's head changes for its content encoding.
    pub(in crate::http) encoding: Option<HeaderChanges>,
    /// The body, if it is complete and in the cache. It may have stored compressed forms.
    pub(in crate::http) cached_content: Option<&'r Content>,
    /// Transforms a backend's body.
    pub(in crate::http) body_filter: Option<Box<dyn BodyFilter>>,
    /// The rate limits that a local response reports.
    pub(in crate::http) limits: Vec<RateLimit<'r>>,
    /// The basic auth realm for a local 401.
    pub(in crate::http) realm: Option<&'r str>,
    /// The gRPC status that replaces an error page.
    pub(in crate::http) grpc_status: Option<GrpcStatus>,
}

impl<'r> Response<'r> {
    pub(in crate::http) fn new(
        source: ResponseSource<'r>,
        edits: &'r Edits,
        session: &'r SessionRecord,
    ) -> Self {
        Response {
            source,
            session,
            worker: &session.listener.worker,
            added_headers: HeaderList::default(),
            is_private: false,
            edits: Cow::Borrowed(edits),
            encoding: None,
            cached_content: None,
            body_filter: None,
            limits: Vec::new(),
            realm: None,
            grpc_status: None,
        }
    }

    /// The backend's head, if the response is proxied.
    pub(super) fn backend_head(&self) -> Option<&'r ResponseHead<'r>> {
        let ResponseSource::Backend(head) = self.source else { return None };
        Some(head)
    }

    /// The error, if the response is an error of this proxy.
    pub(super) fn error(&self) -> Option<ProxyError> {
        let ResponseSource::Local(Reply::Error(error)) = self.source else { return None };
        Some(*error)
    }

    /// Keeps the route's edits from changing the headers for which `is_exempt` returns true.
    pub(in crate::http) fn exempt_from_edits(&mut self, is_exempt: impl Fn(&str) -> bool) {
        if let Cow::Owned(edits) = self.edits.excluding(is_exempt) {
            self.edits = Cow::Owned(edits);
        }
    }
}
