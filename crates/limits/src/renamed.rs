//! Aliases for this module's 0.1.0 names, kept for backward compatibility.

// A trait cannot have a deprecated alias.
#[doc(hidden)]
pub use super::OwnerClient as Asking;
use super::{
    AuthzDecision, ClockOrigin, Destination, LimitSubject, OwnerFuture, OwnerReply, OwnerRequest,
    ShorthandError,
};

/// [`OwnerReply`].
#[deprecated(since = "0.2.0", note = "is `OwnerReply` now")]
pub type Answer = OwnerReply;
/// [`OwnerFuture`].
#[deprecated(since = "0.2.0", note = "is `OwnerFuture` now")]
pub type Answering<'a> = OwnerFuture<'a>;
/// [`OwnerRequest`].
#[deprecated(since = "0.2.0", note = "is `OwnerRequest` now")]
pub type Ask = OwnerRequest;
/// [`AuthzDecision`].
#[deprecated(since = "0.2.0", note = "is `AuthzDecision` now")]
pub type Judgement<'a> = AuthzDecision<'a>;
/// [`ClockOrigin`].
#[deprecated(since = "0.2.0", note = "is `ClockOrigin` now")]
pub type Origin = ClockOrigin;
/// [`ShorthandError`].
#[deprecated(since = "0.2.0", note = "is `ShorthandError` now")]
pub type ShortFault = ShorthandError;
/// [`LimitSubject`].
#[deprecated(since = "0.2.0", note = "is `LimitSubject` now")]
pub type Subject<'a> = LimitSubject<'a>;
/// [`Destination`].
#[deprecated(since = "0.2.0", note = "is `Destination` now")]
pub type Way<'a> = Destination<'a>;
