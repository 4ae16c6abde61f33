//! One peer that this node asks something, and what has come of its answer.

use crate::base::NodeName;
use crate::cluster::calls::{MOST_ANSWER, NoAnswer};
use crate::cluster::wire::Reason;
use crate::cluster::wire::records::AnswerPart;

/// The agent's id of a call, never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId(pub u64);

/// One peer that is asked, as its stream keeps it.
#[derive(Debug)]
pub(in crate::cluster) struct Asking {
    pub(in crate::cluster) call: CallId,
    pub(in crate::cluster) node: NodeName,
    pub(in crate::cluster) question: Vec<u8>,
    /// What came of the answer: nothing from a node without calls.
    pub(in crate::cluster) answer: Option<Result<Vec<u8>, NoAnswer>>,
}

impl Asking {
    /// Takes in a piece of the answer.
    pub(in crate::cluster) fn receive(&mut self, part: AnswerPart) -> Result<(), Reason> {
        if part.refusal != 0 {
            self.answer = Some(Err(NoAnswer::of_number(part.refusal)));
            return Ok(());
        }
        if let Ok(answer) = self.answer.get_or_insert_with(|| Ok(Vec::new())) {
            answer.extend_from_slice(&part.piece);
            if answer.len() > MOST_ANSWER {
                return Err(Reason::TooLong);
            }
        }
        Ok(())
    }

    pub(in crate::cluster) fn answered(&self) -> bool {
        self.answer.is_some()
    }
}
