//! Deprecated aliases for the names in version 0.1.0.

use super::{CertInfo, Expiring, ExpiringKind, FileRole, RevocationLists};

/// [`Expiring`].
#[deprecated(since = "0.2.0", note = "renamed to `Expiring`")]
pub type Dated = Expiring;
/// [`ExpiringKind`].
#[deprecated(since = "0.2.0", note = "renamed to `ExpiringKind`")]
pub type DatedKind = ExpiringKind;
/// [`CertInfo`].
#[deprecated(since = "0.2.0", note = "renamed to `CertInfo`")]
pub type Facts = CertInfo;
/// [`RevocationLists`].
#[deprecated(since = "0.2.0", note = "renamed to `RevocationLists`")]
pub type Revoked = RevocationLists;
/// [`FileRole`].
#[deprecated(since = "0.2.0", note = "renamed to `FileRole`")]
pub type Which = FileRole;
