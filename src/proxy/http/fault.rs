//! Errors in the plan of an HTTP rule.

use crate::http::edits::EditError;
use crate::http::route::{HostFault, MatchFault, RouterFault};
use crate::http::template::TemplateFault;

/// Why a plan is invalid.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum HttpFault {
    /// A host pattern is invalid.
    #[error(transparent)]
    Host(#[from] HostFault),
    /// A path, method or header to match is invalid.
    #[error(transparent)]
    Match(#[from] MatchFault),
    /// The routes together exceed a limit.
    #[error(transparent)]
    Router(#[from] RouterFault),
    /// A redirect target or a header value is invalid.
    #[error(transparent)]
    Template(#[from] TemplateFault),
    /// The value for `Host` is not a host.
    #[error("`{0}` is not a valid host: use a name or an address, with an optional port")]
    HostValue(String),
    /// A header cannot be edited.
    #[error(transparent)]
    Edit(#[from] EditError),
}
