//! The `auto_ban:` section.

use crate::error::{Problem, quote};
use crate::file::*;
use crate::scalars::Statuses;

section! {
    struct AutoBan {
        status: Items<Scalar<StatusRange>> => required(OneOrMore(&Text(any::<StatusRange>)));
        count: Option<u32> => required(Int(1, 10_000));
        window: Option<Scalar<Duration>> => required(TIMEOUT);
        duration: Option<Scalar<Duration>> => required(TIMEOUT);
        exempt: NetworkEntries => optional(NETWORKS);
        ipv4_prefix: Option<u8> => optional(Int(16, 32));
        ipv6_prefix: u8 = tidegate_limits::IPV6_PREFIX => optional(Int(32, 128));
    }
}

/// An inclusive range of final statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StatusRange(pub(crate) (u16, u16));

impl ConfigScalar for StatusRange {
    /// Parses one status (`401`), range (`400-404`) or class (`4xx`) within 200 to 599.
    fn parse(text: &str) -> Result<Self, Problem> {
        let range = match text.to_ascii_lowercase().strip_suffix("xx") {
            Some(class) => format!("{class}00-{class}99"),
            None => text.to_owned(),
        };
        match Statuses::read(&range).as_ref().map(|statuses| statuses.0.as_slice()) {
            Ok(&[range @ (200.., _)]) => Ok(StatusRange(range)),
            _ => Err(Problem::new(
                format!("{} is not a status from 200 to 599", quote(text)),
                "write one status, range or class per item, such as `401`, `400-404` or `4xx`",
            )),
        }
    }

    fn canonical(&self) -> String {
        match self.0 {
            (from, to) if from == to => from.to_string(),
            (from, to) => format!("{from}-{to}"),
        }
    }
}
