//! Deprecated aliases for the names in version 0.1.0.

// Rust has no trait aliases, so this re-export cannot be deprecated.
#[doc(hidden)]
pub use super::ByteCounter as Meter;
use super::{
    ClientHello, ClientHelloError, MaybeTlsStream, ProxyInfo, ProxyTlsInfo, RelayEnd, RelayOptions,
};

/// [`RelayEnd`].
#[deprecated(since = "0.2.0", note = "renamed to `RelayEnd`")]
pub type End = RelayEnd;
/// [`ClientHello`].
#[deprecated(since = "0.2.0", note = "renamed to `ClientHello`")]
pub type Hello = ClientHello;
/// [`ClientHelloError`].
#[deprecated(since = "0.2.0", note = "renamed to `ClientHelloError`")]
pub type HelloFault = ClientHelloError;
/// [`MaybeTlsStream`].
#[deprecated(since = "0.2.0", note = "renamed to `MaybeTlsStream`")]
pub type Leg = MaybeTlsStream;
/// [`RelayOptions`].
#[deprecated(since = "0.2.0", note = "renamed to `RelayOptions`")]
pub type Terms<'a> = RelayOptions<'a>;
/// [`ProxyTlsInfo`].
#[deprecated(since = "0.2.0", note = "renamed to `ProxyTlsInfo`")]
pub type TlsTold<'a> = ProxyTlsInfo<'a>;
/// [`ProxyInfo`].
#[deprecated(since = "0.2.0", note = "renamed to `ProxyInfo`")]
pub type Told<'a> = ProxyInfo<'a>;
