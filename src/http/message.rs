//! What the head of a message says, after it was checked.

/// A header field: `name`, as it was written, and `value`, without the white space around it.
pub use httparse::Header as Field;

/// The most fields that a head may have, without those that proxies add.
pub const MAX_FIELDS: usize = 100;

/// So many more may be there, of those that proxies add.
pub const PROXY_FIELDS: usize = 28;

/// The version that a message names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// `HTTP/1.0`
    Http10,
    /// `HTTP/1.1`
    #[default]
    Http11,
    /// Its frames carry what the text of the others says.
    Http2,
}

impl Version {
    /// As `Via` has it.
    pub const fn number(self) -> &'static str {
        match self {
            Self::Http10 => "1.0",
            Self::Http11 => "1.1",
            Self::Http2 => "2.0",
        }
    }
}

/// Where the body of a message ends (RFC 9112, section 6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// There is none.
    None,
    /// After so many bytes, more than none.
    Length(u64),
    /// After its last chunk.
    Chunked,
    /// With the connection; of an answer only.
    UntilClose,
}

/// The head of a request, borrowed from the bytes that it came in.
#[derive(Clone, Copy, Debug)]
pub struct RequestHead<'b> {
    /// A token, as it was written: methods are case-sensitive.
    pub method: &'b str,
    /// The path of the target as it was written, without the query. Begins with `/`, or is `*` (of OPTIONS alone).
    pub path: &'b str,
    /// What follows the first `?` of the target, which may be empty; `None`: there is no `?`.
    pub query: Option<&'b str>,
    /// Host and port as they were written: of the target if it is in absolute form, otherwise of the Host field. Empty: the client
    /// knows of none.
    pub host: &'b str,
    /// The version.
    pub version: Version,
    /// All fields, in their order.
    pub fields: &'b [Field<'b>],
    /// Its body; never [`Framing::UntilClose`].
    pub body: Framing,
    /// Whether the client takes further answers on this connection.
    pub keep_alive: bool,
    /// Whether the client expects a 100 response. Some clients do even if there is no body.
    pub expects_continue: bool,
    /// The first of the protocols that it offers to go over to, where it does so by the rules (HTTP/1.1, `Connection: upgrade`, no `h2c`).
    pub upgrade: Option<&'b [u8]>,
    /// Whether it is a call of gRPC, by its `Content-Type`.
    pub is_grpc: bool,
    /// Bytes of the head, its empty line included.
    pub length: usize,
}

/// The head of an answer, borrowed from the bytes that it came in.
#[derive(Clone, Copy, Debug)]
pub struct ResponseHead<'b> {
    /// 100 to 999.
    pub status: u16,
    /// The text behind the status; may be empty.
    pub reason: &'b str,
    /// The version.
    pub version: Version,
    /// All fields, in their order.
    pub fields: &'b [Field<'b>],
    /// Its body, by what was asked.
    pub body: Framing,
    /// Whether the backend takes further requests on this connection.
    pub keep_alive: bool,
    /// Seconds for which the connection may rest before the next one, as far as the backend says; 0: there is to
    /// be none.
    pub rest: u8,
    /// Bytes of the head, its empty line included.
    pub length: usize,
}
