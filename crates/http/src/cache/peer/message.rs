//! The messages between caches. A connection carries one request at a time.
//!
//! ```text
//!   node ── Fetch ──▶ owner
//!        ◀─ Heartbeat …, then Declined, TimedOut, Lease, or Head, Data …, End
//!
//!   after Lease:
//!   node ── Heartbeat …, then Release, or Head, Data …, End ──▶ owner
//!        ◀─ Heartbeat
//!
//!   node ── Invalidate ──▶ every other node
//!        ◀─ Invalidated
//! ```
//!
//! A frame is a type byte, a 32-bit length and a payload. Type 0 is body data, and type 1 is any
//! other message in JSON. The sender aborts a response by closing the connection.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::cache_rules::credentials::Credentials;
use crate::cache_rules::request::Requester;
use crate::message::Framing;
use crate::message::header_list::HeaderList;

/// Maximum size of a payload. The largest head fits even if every byte needs an escape.
const MAX_PAYLOAD: usize = 1024 * 1024;
const DATA: u8 = 0;
const JSON: u8 = 1;

/// One message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Requests a response from the owner's cache, or else from its backends.
    Fetch(Box<PeerRequest>),
    /// The sender is working on the request. It also acknowledges the end of a lease.
    Heartbeat,
    /// The owner has no response for this request, which must go to a backend.
    Declined,
    /// The owner's backend did not respond in time.
    TimedOut,
    /// The requesting node must fetch the response, and upload it if it is storable.
    Lease,
    /// Ends a lease without an upload.
    Release {
        /// See [`FillOutcome::Personal`](crate::cache::FillOutcome::Personal).
        is_personal: bool,
        /// The owner applies this result to its own stale response.
        #[serde(default)]
        revalidation: Revalidation,
    },
    /// The head of the response.
    Head(Box<PeerResponse>),
    /// Part of the body.
    #[serde(skip)]
    Data(Bytes),
    /// The body is complete. These are its trailers.
    End(#[serde(with = "header_list")] HeaderList),
    /// Requests the removal of stored responses.
    Invalidate {
        /// The URLs that writes have changed.
        urls: Vec<ChangedUrl>,
        /// The sender has dropped URLs that the recipient missed, so any response may be outdated.
        has_gap: bool,
    },
    /// Confirms [`Message::Invalidate`].
    Invalidated {
        /// The indexes of the URLs that had stored responses.
        cached: Vec<usize>,
    },
}

/// A resource that a write has changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangedUrl {
    /// The rule's name.
    pub rule: String,
    /// See [`CacheKey::url`](crate::cache::CacheKey::url).
    pub url: String,
}

/// A request that has passed the first node's access rules, limits and authentication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRequest {
    /// The rule's name.
    pub rule: String,
    /// The digest of the route's settings that affect caching.
    pub route_digest: u64,
    /// See [`CacheKey::url`](crate::cache::CacheKey::url).
    pub url: String,
    /// See [`CacheKey::context`](crate::cache::CacheKey::context).
    pub context: Vec<u8>,
    /// Decides whether the response may be stored.
    pub requester: Requester,
    /// Decides which stored responses the request may get. A node that omits it has another
    /// `route_digest`, and is declined.
    #[serde(default)]
    pub credentials: Credentials,
    /// The client, for load balancing.
    pub client: SocketAddr,
    /// The result of `hash_by`, which replaces the client in consistent hashing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash_key: Option<NonZeroU64>,
    /// The path for the backend.
    pub path: String,
    /// The query for the backend.
    pub query: Option<String>,
    /// The headers for the backend.
    #[serde(with = "header_list")]
    pub fields: HeaderList,
    /// The uses of the node's own stale response.
    #[serde(default)]
    pub stale_uses: StaleUses,
    /// The node wrote the `traceparent` in `fields`, so its sampled flag is not a client's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_traced: bool,
}

/// How a stale response can help a fetch. The default describes a node that has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleUses {
    /// A 304 can confirm the response.
    pub has_validator: bool,
    /// The response can be served if the backend fails.
    pub covers_errors: bool,
}

/// The effect of a fetch that stored nothing on the lease holder's stale response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Revalidation {
    /// The holder has kept its stale response, or had none.
    #[default]
    Inconclusive,
    /// The backend failed.
    Failed,
    /// An uncacheable response has superseded the stale response.
    Superseded,
}

/// The head of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerResponse {
    /// The status code.
    pub status: u16,
    /// The reason phrase.
    pub reason: String,
    /// The headers.
    #[serde(with = "header_list")]
    pub fields: HeaderList,
    /// How the backend delimited the body.
    #[serde(with = "FramingDef")]
    pub framing: Framing,
    /// How many microseconds before the fetch or lease arrived the sender had sent its request to a
    /// backend. It is a duration, so that the nodes' clocks need not agree.
    pub fetched_ago_us: u64,
    /// The same for the request that returned the body, which a 304 may have confirmed since.
    pub body_fetched_ago_us: u64,
    /// The response is stale, and stands in for a backend that has failed.
    pub replaces_error: bool,
    /// [`Entry::age_offset`](crate::cache::Entry::age_offset) in microseconds.
    #[serde(default)]
    pub age_offset_us: u64,
    /// The sender is still receiving the body.
    #[serde(default)]
    pub is_arriving: bool,
    /// See [`Entry::purged_at_age_us`](crate::cache::Entry::purged_at_age_us).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purged_at_age_us: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Framing", rename_all = "snake_case")]
enum FramingDef {
    None,
    Length(u64),
    Chunked,
    UntilClose,
}

impl Message {
    /// Writes and flushes the message.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let (kind, payload) = match self {
            Message::Data(data) => (DATA, data.clone()),
            _ => (JSON, serde_json::to_vec(self)?.into()),
        };
        let length = (payload.len() as u32).to_be_bytes();
        stream.write_all(&[&[kind], &length[..], &payload].concat()).await?;
        stream.flush().await
    }

    /// Reads the next message.
    ///
    /// # Errors
    /// The connection failed or ended, or the message is invalid.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Message> {
        let (kind, length) = (stream.read_u8().await?, stream.read_u32().await? as usize);
        if length > MAX_PAYLOAD {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        stream.read_exact(&mut payload).await?;
        Message::decode(kind, payload).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Decodes the payload of a frame. Text that could not appear in an HTTP message is invalid.
    pub fn decode(kind: u8, payload: Vec<u8>) -> Option<Message> {
        let message = match kind {
            DATA => Message::Data(payload.into()),
            JSON => serde_json::from_slice(&payload).ok()?,
            _ => return None,
        };
        let is_target = |text: &str| !text.bytes().any(|byte| byte <= b' ');
        let is_valid = match &message {
            Message::Fetch(request) => {
                is_target(&request.path) && request.query.as_deref().is_none_or(is_target)
            }
            Message::Head(head) => (200..1000).contains(&head.status) && is_one_line(&head.reason),
            _ => true,
        };
        is_valid.then_some(message)
    }
}

fn is_one_line(text: &str) -> bool {
    !text.contains(['\r', '\n', '\0'])
}

/// Encodes headers as pairs of strings, with one character per byte of a value.
mod header_list {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    use crate::message::field_name::is_token;
    use crate::message::header_list::HeaderList;
    use crate::message::sink::FieldSink as _;

    pub(super) fn serialize<S: Serializer>(list: &HeaderList, out: S) -> Result<S::Ok, S::Error> {
        let text = |value: &[u8]| String::from_iter(value.iter().copied().map(char::from));
        out.collect_seq(list.iter().map(|field| (field.name, text(field.value))))
    }

    /// Reads headers from pairs of strings, and rejects invalid names and line breaks. Each
    /// character of a value stands for one byte, because header values need not be UTF-8.
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<HeaderList, D::Error> {
        let mut list = HeaderList::default();
        for (name, text) in Vec::<(String, String)>::deserialize(input)? {
            let value: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
            match value {
                Ok(value) if is_token(&name) && super::is_one_line(&text) => {
                    list.add(&name, &value)
                }
                _ => return Err(D::Error::custom("invalid header")),
            }
        }
        Ok(list)
    }
}
