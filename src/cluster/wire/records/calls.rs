//! Records for calls between nodes: a request and the parts of its response.

use serde::{Deserialize, Serialize};

use crate::cluster::wire::encoding::Undecodable;

/// Maximum request size in bytes.
pub const MOST_QUESTION: usize = 4 << 10;
/// Maximum size of one response part in bytes. Two parts fit in a frame.
pub const MOST_PIECE: usize = 7 << 10;

/// A request to a node. It is opaque to the cluster layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// At most [`MOST_QUESTION`] bytes.
    pub question: Vec<u8>,
}

/// One part of a response. A response has at least one part, and the parts arrive in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerPart {
    /// An error code, or 0 on success. It is an integer so that later versions can add codes.
    pub refusal: u8,
    /// At most [`MOST_PIECE`] bytes.
    pub piece: Vec<u8>,
}

impl Question {
    pub(super) fn checked(self) -> Result<Question, Undecodable> {
        if self.question.len() <= MOST_QUESTION { Ok(self) } else { Err(Undecodable) }
    }
}
