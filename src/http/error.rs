//! What can be wrong with the head of a message.

use std::fmt;

macro_rules! head_errors {
    ($($(#[$doc:meta])* $name:ident = $status:literal, $label:literal, $text:literal;)*) => {
        /// Why a head is refused. After any of these nobody knows where the next message begins:
        /// the connection it came on is closed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum HeadError {
            $($(#[$doc])* $name,)*
        }

        impl HeadError {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The status to answer a request with. A client whose backend answered like this gets
            /// a 502, whatever it says here.
            pub const fn status(self) -> u16 {
                match self {
                    $(Self::$name => $status,)*
                }
            }

            /// The stable name in logs.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)*
                }
            }
        }

        impl fmt::Display for HeadError {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$name => $text,)*
                })
            }
        }
    };
}

head_errors! {
    /// Also what a client of another protocol gets.
    Method = 400, "bad_method", "the method is not a token";
    /// It needs a tunnel.
    Connect = 405, "connect_not_allowed", "CONNECT is not supported";
    /// Of an extended CONNECT.
    Protocol = 501, "protocol_not_supported", "extended CONNECT supports only websocket";
    /// White space, control bytes, a fragment, bytes that are no UTF-8, or no form that is known.
    Target = 400, "bad_target", "the request target is malformed";
    /// Longer than [`HeadLimits::target`](super::head::HeadLimits::target).
    TargetTooLong = 414, "target_too_long", "the request target is too long";
    /// Something else than `HTTP/1.0` or `HTTP/1.1` where the version should be.
    Version = 400, "bad_version", "the protocol version is malformed";
    /// A version of HTTP that is spoken in another way, or not at all.
    VersionNotSupported = 505, "version_not_supported", "only HTTP/1.0 and HTTP/1.1 are supported";
    /// Of an answer.
    Status = 400, "bad_status", "the status line is malformed";
    /// A bare CR or LF, or something behind the version.
    LineEnd = 400, "bad_line_end", "a line does not end with CR LF";
    /// White space before the colon, a folded line, or none at all.
    FieldName = 400, "bad_field_name", "a header line does not begin with a name and a colon";
    /// A control byte.
    FieldValue = 400, "bad_field_value", "a header value has a control character";
    /// More than [`MAX_FIELDS`](super::message::MAX_FIELDS), without those that proxies add.
    TooManyFields = 431, "too_many_fields", "there are more than 100 header fields";
    /// Longer than [`HeadLimits::head`](super::head::HeadLimits::head).
    HeadTooLarge = 431, "head_too_large", "the header section is too large";
    /// Of HTTP/1.1.
    HostMissing = 400, "host_missing", "there is no Host header";
    /// Even if they agree.
    HostRepeated = 400, "host_repeated", "there is more than one Host header";
    /// Not a host with or without a port.
    Host = 400, "bad_host", "the Host header is not a host name or address";
    /// Of a target in absolute form.
    HostMismatch = 400, "host_mismatch", "Host and the request target name different hosts";
    /// Of HTTP/1.1. Whether its body follows is the client's secret.
    Expectation = 417, "unknown_expectation", "Expect has a value other than 100-continue";
    /// Not one plain number below 2^63.
    ContentLength = 400, "bad_content_length", "Content-Length is not a number";
    /// Even if they agree.
    ContentLengthRepeated = 400, "content_length_repeated", "there is more than one Content-Length";
    /// Content-Length and Transfer-Encoding.
    LengthAndCoding = 400, "length_and_coding", "both Content-Length and Transfer-Encoding are set";
    /// The body has no end that can be known.
    TransferEncoding = 400, "bad_transfer_encoding", "Transfer-Encoding is not chunked";
    /// It would end with its last chunk, but there is more to decode.
    CodingNotSupported = 501, "coding_not_supported", "only the chunked transfer coding is supported";
    /// The version has none.
    CodingInHttp10 = 400, "coding_in_http10", "HTTP/1.0 does not allow Transfer-Encoding";
}

impl std::error::Error for HeadError {}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::http::status::REFUSALS;

    #[test]
    fn every_error_has_a_status_and_names_of_its_own() {
        let labels: HashSet<_> = HeadError::ALL.iter().map(|error| error.label()).collect();
        let texts: HashSet<_> = HeadError::ALL.iter().map(|error| error.to_string()).collect();
        assert_eq!((labels.len(), texts.len()), (HeadError::ALL.len(), HeadError::ALL.len()));
        for error in HeadError::ALL {
            assert!(REFUSALS.contains(&error.status()), "{error}");
        }
    }
}
