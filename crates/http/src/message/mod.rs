//! Validated request and response heads.

pub mod authority;
pub mod body;
pub mod encode;
pub mod error;
pub mod field_name;
pub mod head;
pub mod header_list;
pub mod owned_head;
pub mod sink;
pub mod status;

/// A header field: `name` as received, and `value` without surrounding whitespace.
pub use httparse::Header as Field;

/// Maximum number of fields in a head, excluding fields that proxies add.
pub const MAX_FIELDS: usize = 100;

/// Additional fields allowed for those that proxies add.
pub const PROXY_FIELDS: usize = 28;

/// Maximum number of fields in a head, including those that proxies add.
pub const MAX_TOTAL_FIELDS: usize = MAX_FIELDS + PROXY_FIELDS;

/// The HTTP version of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// `HTTP/1.0`
    Http10,
    /// `HTTP/1.1`
    #[default]
    Http11,
    /// HTTP/2.
    Http2,
    /// HTTP/3.
    Http3,
}

impl Version {
    /// The version as written in `Via`.
    pub const fn number(self) -> &'static str {
        match self {
            Self::Http10 => "1.0",
            Self::Http11 => "1.1",
            Self::Http2 => "2.0",
            Self::Http3 => "3.0",
        }
    }
}

/// Where the body of a message ends (RFC 9112, section 6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// The message has no body.
    None,
    /// The body has this many bytes, at least one.
    Length(u64),
    /// The body ends with its last chunk.
    Chunked,
    /// The body ends when the connection closes. Responses only.
    UntilClose,
}

/// A request head that borrows from the input buffer.
#[derive(Clone, Copy, Debug)]
pub struct RequestHead<'b> {
    /// The method, as received. Methods are case-sensitive.
    pub method: &'b str,
    /// The target path as received, without the query. Starts with `/`, or is `*` for OPTIONS.
    pub path: &'b str,
    /// The text after the first `?`, which may be empty. `None` if there is no `?`.
    pub query: Option<&'b str>,
    /// The host and port as received, from an absolute-form target or else from `Host`. Empty if
    /// the client sent none.
    pub host: &'b str,
    /// The version.
    pub version: Version,
    /// All fields, in their order.
    pub fields: &'b [Field<'b>],
    /// The body framing; never [`Framing::UntilClose`].
    pub body: Framing,
    /// Whether the client allows the connection to be reused.
    pub keep_alive: bool,
    /// Whether the client expects a 100 response. Some clients do even if there is no body.
    pub expects_continue: bool,
    /// The first protocol offered in a valid upgrade request (HTTP/1.1, `Connection: upgrade`, not
    /// `h2c`).
    pub upgrade: Option<&'b [u8]>,
    /// Whether `Content-Type` marks the request as a gRPC call.
    pub is_grpc: bool,
    /// The size of the head in bytes, including the empty line.
    pub length: usize,
}

/// A response head that borrows from the input buffer.
#[derive(Clone, Copy, Debug)]
pub struct ResponseHead<'b> {
    /// 100 to 999.
    pub status: u16,
    /// The reason phrase; may be empty.
    pub reason: &'b str,
    /// The version.
    pub version: Version,
    /// All fields, in their order.
    pub fields: &'b [Field<'b>],
    /// The body framing, which also depends on the request method.
    pub body: Framing,
    /// Whether the backend allows the connection to be reused.
    pub keep_alive: bool,
    /// How many seconds the connection may stay idle, according to the backend. 0 means that it
    /// must not be reused.
    pub max_idle_secs: u8,
    /// The size of the head in bytes, including the empty line.
    pub length: usize,
}
