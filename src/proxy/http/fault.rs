//! What can be wrong with the plan of an HTTP rule.

use crate::http::edits::EditError;
use crate::http::route::{HostFault, MatchFault, RouterFault};
use crate::http::template::TemplateFault;

/// Why a plan cannot be carried out.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum HttpFault {
    /// A host.
    #[error(transparent)]
    Host(#[from] HostFault),
    /// A path, method or header to match.
    #[error(transparent)]
    Match(#[from] MatchFault),
    /// All matches together.
    #[error(transparent)]
    Router(#[from] RouterFault),
    /// A redirect, or the value of a header.
    #[error(transparent)]
    Template(#[from] TemplateFault),
    /// The value of `Host`.
    #[error("`{0}` is not a valid host: use a name or an address, with an optional port")]
    HostValue(String),
    /// The name of a header to edit.
    #[error(transparent)]
    Edit(#[from] EditError),
}
