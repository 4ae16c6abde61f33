//! Builds the heads and trailers of outgoing HTTP/2 messages.

use ::http::header::{
    CONNECTION, CONTENT_LENGTH, HOST, SEC_WEBSOCKET_ACCEPT, TE, TRANSFER_ENCODING, UPGRADE,
};
use ::http::uri::{Authority, Parts, PathAndQuery, Scheme};
use ::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use bytes::Bytes;

use super::super::encode;
use super::super::head::elements;
use super::super::header_list::{Fields, HeaderList};
use super::super::sink::{FieldSink, HeadSink};

/// Connection-specific headers, which HTTP/2 forbids (RFC 9113, section 8.2.2).
const CONNECTION_SPECIFIC: [HeaderName; 5] = [
    CONNECTION,
    TRANSFER_ENCODING,
    UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

/// Headers whose value differs per request or per client. Indexing them would evict the repeated
/// headers from the HPACK table.
const NEVER_INDEXED: [HeaderName; 5] = [
    HeaderName::from_static("x-request-id"),
    HeaderName::from_static("x-forwarded-for"),
    HeaderName::from_static("x-real-ip"),
    HeaderName::from_static("traceparent"),
    HeaderName::from_static("grpc-timeout"),
];

/// Collects a head and converts it to the types of the `h2` crate.
#[derive(Debug)]
pub struct HeadBuilder {
    method: Option<Method>,
    target: Vec<u8>,
    status: u16,
    fields: HeaderList,
}

impl Default for HeadBuilder {
    fn default() -> Self {
        let fields =
            HeaderList { names: String::with_capacity(256), values: Vec::with_capacity(512) };
        HeadBuilder { method: None, target: Vec::new(), status: 0, fields }
    }
}

impl HeadBuilder {
    /// The request, for a backend connection with this `scheme`. Returns `None` if HTTP/2 cannot
    /// represent its method or target.
    pub fn into_request(self, scheme: &Scheme) -> Option<Request<()>> {
        let mut request = Request::new(());
        let (headers, mut host) = (request.headers_mut(), None);
        headers.reserve(16);
        for_each_header(self.fields, |name, mut value| {
            if name == HOST {
                host = Some(value);
            } else if name == TE {
                // No other value is allowed (RFC 9113, section 8.2.2).
                if elements(value.as_bytes()).any(|te| te.eq_ignore_ascii_case(b"trailers")) {
                    headers.insert(TE, HeaderValue::from_static("trailers"));
                }
            } else {
                value.set_sensitive(NEVER_INDEXED.contains(&name));
                headers.append(name, value);
            }
        });
        let mut uri = Parts::default();
        uri.path_and_query = Some(path_and_query(self.target.into())?);
        if let Some(host) = host.filter(|host| !host.is_empty()) {
            match Authority::try_from(host.as_bytes()) {
                Ok(authority) => {
                    (uri.scheme, uri.authority) = (Some(scheme.clone()), Some(authority));
                }
                // A host that is not a valid `:authority` is sent as a header.
                Err(_) => _ = headers.insert(HOST, host),
            }
        }
        *request.method_mut() = self.method?;
        *request.uri_mut() = Uri::from_parts(uri).ok()?;
        Some(request)
    }

    /// The headers that were added.
    pub fn fields(&self) -> Fields<'_> {
        self.fields.iter()
    }

    /// Whether the head is a request that offers an upgrade to WebSocket.
    pub fn offers_websocket(&self) -> bool {
        let mut offered = self.fields.get("upgrade").into_iter().flat_map(elements);
        offered.any(|protocol| protocol.eq_ignore_ascii_case(b"websocket"))
    }

    /// Whether the head is a 101 response.
    pub fn switches_protocols(&self) -> bool {
        self.status == 101
    }

    /// The response. A 101 becomes the 200 that accepts an extended CONNECT (RFC 8441). Returns
    /// `None` if the status is invalid.
    pub fn into_response(self) -> Option<Response<()>> {
        let is_upgrade = self.switches_protocols();
        let mut response = Response::new(());
        *response.status_mut() =
            StatusCode::from_u16(if is_upgrade { 200 } else { self.status }).ok()?;
        let headers = response.headers_mut();
        *headers = header_map(self.fields);
        if is_upgrade {
            headers.remove(SEC_WEBSOCKET_ACCEPT);
        } else if headers.get(CONTENT_LENGTH).is_some_and(|length| length == "0")
            && headers.contains_key("grpc-status")
        {
            // In a Trailers-Only response, gRPC clients would treat the length as call metadata.
            headers.remove(CONTENT_LENGTH);
        }
        Some(response)
    }
}

impl FieldSink for HeadBuilder {
    fn add_if(&mut self, name: &str, write: impl FnOnce(&mut Vec<u8>) -> bool) -> bool {
        self.fields.add_if(name, write)
    }
}

impl HeadSink for HeadBuilder {
    fn start_request(&mut self, method: &str, path: &str, query: Option<&str>) {
        self.method = Method::from_bytes(method.as_bytes()).ok();
        encode::target(&mut self.target, path, query);
    }

    fn start_response(&mut self, status: u16, _: &str) {
        self.status = status;
    }

    fn end_head(&mut self) {}
}

/// Converts `fields`, omitting those that HTTP/2 does not allow.
pub fn header_map(fields: HeaderList) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(fields.iter().count());
    for_each_header(fields, |name, value| _ = headers.append(name, value));
    headers
}

/// Calls `add` with each header that HTTP/2 allows. All values share one buffer.
fn for_each_header(list: HeaderList, mut add: impl FnMut(HeaderName, HeaderValue)) {
    // The HPACK table keeps indexed values for as long as the connection lives, and with them
    // their buffer. A copy has no spare capacity.
    let values = Bytes::copy_from_slice(&list.values);
    for field in (Fields { names: &list.names, values: &values }) {
        let value = HeaderValue::from_maybe_shared(values.slice_ref(field.value.trim_ascii()));
        if let (Ok(name), Ok(value)) = (HeaderName::from_bytes(field.name.as_bytes()), value)
            && !CONNECTION_SPECIFIC.contains(&name)
        {
            add(name, value);
        }
    }
}

/// The target as written, or percent-encoded if it has characters that only HTTP/1.1 tolerates.
fn path_and_query(target: Bytes) -> Option<PathAndQuery> {
    PathAndQuery::from_maybe_shared(target.clone()).ok().or_else(|| {
        let mut encoded = Vec::with_capacity(target.len() + 16);
        encode::uri(&mut encoded, &target);
        PathAndQuery::from_maybe_shared(Bytes::from(encoded)).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn builder(fields: &[(&str, &str)]) -> HeadBuilder {
        let mut builder = HeadBuilder::default();
        fields.iter().for_each(|(name, value)| builder.add(name, value.as_bytes()));
        builder
    }

    fn request(method: &str, target: &str, fields: &[(&str, &str)]) -> Request<()> {
        let mut builder = builder(fields);
        builder.start_request(method, target, None);
        builder.into_request(&Scheme::HTTP).unwrap()
    }

    fn response(status: u16, fields: &[(&str, &str)]) -> (u16, String) {
        let mut builder = builder(fields);
        builder.start_response(status, "");
        let response = builder.into_response().unwrap();
        (response.status().as_u16(), format!("{:?}", response.headers()))
    }

    #[test]
    fn request_drops_only_connection_specific_headers() {
        let fields = [
            ("Host", "a.example:81"),
            ("X-Own", "1"),
            ("Cookie", "a=b; c=d"),
            ("Transfer-Encoding", "chunked"),
            ("Upgrade", "websocket"),
            ("Connection", "TE"),
            ("TE", "trailers"),
        ];
        let request = request("POST", "/a%20b?c=d", &fields);
        assert_eq!(request.method(), "POST");
        assert_eq!(request.uri(), "http://a.example:81/a%20b?c=d");
        let expected = r#"{"x-own": "1", "cookie": "a=b; c=d", "te": "trailers"}"#;
        assert_eq!(format!("{:?}", request.headers()), expected);
    }

    #[test]
    fn unusual_targets_and_hosts_are_representable() {
        let odd = request("GET", "/a|b<c>\"?{d}^", &[("Host", "a")]);
        let target = odd.uri().path_and_query().unwrap().as_str();
        assert_eq!(
            target.replace('"', "%22").replace('{', "%7B").replace('}', "%7D"),
            "/a%7Cb%3Cc%3E%22?%7Bd%7D%5E"
        );
        assert_eq!(request("OPTIONS", "*", &[("Host", "a")]).uri().path(), "*");
        let hostless = request("GET", "/", &[("Host", "")]);
        assert_eq!((hostless.uri().authority(), hostless.headers().len()), (None, 0));
    }

    #[test]
    fn response_drops_http1_headers() {
        let chunked = [("Transfer-Encoding", "chunked"), ("Connection", "close"), ("A", "b")];
        assert_eq!(response(200, &chunked).1, r#"{"a": "b"}"#);
        assert_eq!(response(404, &[("Content-Length", "5")]).1, r#"{"content-length": "5"}"#);
        let trailers_only = [("grpc-status", "5"), ("Content-Length", "0")];
        assert_eq!(response(200, &trailers_only).1, r#"{"grpc-status": "5"}"#);
        let switch = [("Upgrade", "websocket"), ("Sec-WebSocket-Accept", "a"), ("B", "c")];
        assert_eq!(response(101, &switch), (200, r#"{"b": "c"}"#.to_owned()));
    }
}
