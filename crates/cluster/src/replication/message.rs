//! The messages between nodes, and their framing.
//!
//! ```text
//! | header length 4 | payload length 4 | header (JSON) | payload |
//! ```
//!
//! Lengths are big-endian. Variant and field names are a wire format, and new fields need defaults.

use std::io;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::history::{Digest, History, Revision, RevisionId};
use super::quorum::{Acceptor, QuorumRequest, VoterStatus};

/// Maximum size of a payload.
pub const MAX_PAYLOAD_BYTES: usize = 32 << 20;
/// Maximum size of a header.
const MAX_HEADER_BYTES: usize = 1 << 20;

/// A request to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Returns [`Response::Status`].
    Status,
    /// Returns [`Response::History`].
    History,
    /// Returns [`Response::History`] without a payload.
    Records,
    /// Returns the stored payload with this digest.
    Fetch(Digest),
    /// Reserves the replica for the head of this proposed history.
    Reserve(History),
    /// Validates the attached payload without reserving the replica.
    DryRun,
    /// Reserves the replica for the head of this proposed history, and validates the attached
    /// payload.
    Validate(History),
    /// Starts using a validated revision, on probation.
    Activate(RevisionId),
    /// Waits for the end of the probation.
    Verify {
        /// The revision on probation.
        id: RevisionId,
        /// Whether the operator overrides the optional health criteria.
        force: bool,
    },
    /// Stores an active revision permanently.
    Commit(RevisionId),
    /// Discards an uncommitted revision.
    Abort(RevisionId),
    /// Returns [`Response::Acceptor`]. A payload that is attached is stored first.
    Quorum(Box<QuorumRequest>),
}

/// A replica's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "a response lives only until it is sent or read")]
pub enum Response {
    /// The request succeeded. A fetched payload is attached.
    Done {
        /// Messages for the operator.
        #[serde(default)]
        warnings: Vec<String>,
    },
    /// The request failed.
    Objection(Objection),
    /// The replica's state.
    Status(PeerStatus),
    /// The committed history. The payload of its head is attached.
    History(History),
    /// The acceptor's state after the request.
    Acceptor(Box<Acceptor>),
}

/// Why a node did not complete a step. Each message is worded to follow the node's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Objection {
    /// The payload is invalid on this node, or the node failed its probation.
    Rejected(String),
    /// Another change is in progress, or was committed first.
    Conflict(String),
    /// The node is unreachable, starting or stopping, cannot use its disk, or has lost its
    /// reservation.
    Unavailable(String),
    /// The node does not take part in replication.
    Unsupported(String),
}

impl Objection {
    /// The description.
    pub fn message(&self) -> &str {
        let (Self::Rejected(message)
        | Self::Conflict(message)
        | Self::Unavailable(message)
        | Self::Unsupported(message)) = self;
        message
    }

    /// Whether a forced change may continue without the node.
    pub fn is_skippable(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Unsupported(_))
    }
}

/// The state that a replica reports to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The reporting node.
    pub node: NodeId,
    /// The node's newest committed revision.
    pub head: Option<Revision>,
    /// Whether it has compared that revision with the cluster since it started.
    pub confirmed: bool,
    /// The change that it is coordinating.
    pub coordinating: Option<RevisionId>,
    /// Its acceptor.
    pub voter: VoterStatus,
}

/// The response, in every protocol, to a request that was meant for another node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Misdirected {
    /// The ID of the node that received the request.
    WrongNode(NodeId),
}

/// Writes one message.
///
/// # Errors
/// The stream fails, or the message exceeds a size limit.
pub async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    header: &impl Serialize,
    payload: &[u8],
) -> io::Result<()> {
    let header = serde_json::to_vec(header)?;
    check_lengths(header.len(), payload.len())?;
    let lengths = [header.len(), payload.len()].map(|length| (length as u32).to_be_bytes());
    stream.write_all(&[lengths.as_flattened(), &header].concat()).await?;
    stream.write_all(payload).await?;
    stream.flush().await
}

/// Reads one message. The header is `None` if this version does not understand it.
///
/// # Errors
/// The stream fails or ends early, or the message exceeds a size limit.
pub async fn read<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<(Option<T>, Bytes)> {
    let (header, payload) = read_unparsed(stream).await?;
    Ok((serde_json::from_slice(&header).ok(), payload))
}

/// Reads the header and the payload of one message.
pub(super) async fn read_unparsed(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<(Vec<u8>, Bytes)> {
    let header_length = stream.read_u32().await? as usize;
    let payload_length = stream.read_u32().await? as usize;
    check_lengths(header_length, payload_length)?;
    let header = read_exactly(stream, header_length).await?;
    let payload = read_exactly(stream, payload_length).await?;
    Ok((header, payload.into()))
}

fn check_lengths(header: usize, payload: usize) -> io::Result<()> {
    if header > MAX_HEADER_BYTES || payload > MAX_PAYLOAD_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the message is too large"));
    }
    Ok(())
}

/// Allocates as the data arrives, so that a declared length alone costs no memory.
async fn read_exactly(stream: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.take(length as u64).read_to_end(&mut bytes).await?;
    if bytes.len() == length { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn encoding_is_stable_and_truncation_is_detected() {
        let (request, mut bytes) = (Request::Commit(RevisionId(7)), Vec::new());
        write(&mut bytes, &request, b"abc").await.unwrap();
        assert_eq!(bytes, b"\0\0\0\x0c\0\0\0\x03{\"commit\":7}abc");
        assert_eq!(read(&mut &bytes[..]).await.unwrap(), (Some(request), Bytes::from("abc")));
        for length in 0..bytes.len() {
            assert!(read::<Request>(&mut &bytes[..length]).await.is_err(), "{length}");
        }
    }

    #[tokio::test]
    async fn unknown_request_is_not_an_error_but_an_oversized_one_is() {
        let mut bytes = Vec::new();
        write(&mut bytes, &"from_a_later_version", b"").await.unwrap();
        assert_eq!(read::<Request>(&mut &bytes[..]).await.unwrap().0, None);
        let oversized = [[0; 4], (MAX_PAYLOAD_BYTES as u32 + 1).to_be_bytes()].concat();
        let error = read::<Request>(&mut &oversized[..]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
