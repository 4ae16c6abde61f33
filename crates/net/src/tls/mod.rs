//! TLS termination and origination: configuration, certificate loading and verification, session
//! tickets, and the sessions themselves.

mod cert_info;
mod cert_store;
mod challenge;
mod client_verifier;
mod crl;
mod expiry;
mod handshake_error;
mod lapse;
mod managed;
mod material;
mod originate;
pub mod plan;
mod public_key;
mod roots;
pub mod route;
mod session;
mod session_cache;
mod setup_error;
mod staple;
mod terminate;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod tickets;
mod unbuffered;

use std::sync::{Arc, OnceLock};

pub use cert_info::CertInfo;
pub use challenge::respond_to_challenge;
pub use crl::RevocationLists;
pub use expiry::{Expiring, ExpiringKind};
pub use handshake_error::HandshakeFault;
pub use lapse::Lapse;
pub use managed::{ChallengeResponses, ManagedCertificates, OnDemandCertificates, OnDemandSource};
pub use material::{CaPurpose, Certificate, CertificateFiles, FileRole, MaterialError};
pub use originate::{Originator, read_system_roots};
pub use plan::{
    ClientsPlan, OriginatePlan, ServedPlan, TerminatePlan, TlsMode, TlsPlan, TlsVersion, Trust,
};
pub use roots::Roots;
pub use route::TlsRoute;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
pub use session::MAX_RECORD_SIZE;
pub use session::Session;
pub use setup_error::SetupError;
pub use terminate::CipherSuites;
pub use terminate::Terminator;
pub use tickets::{MOST_TICKET, TICKET_LIFETIME, TicketKeys, TicketSecret, TicketSet};

/// Returns the AWS-LC crypto provider, with the hybrid post-quantum key exchange preferred.
pub fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER.get_or_init(|| {
        use aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
        Arc::new(CryptoProvider {
            kx_groups: vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1],
            ..aws_lc_rs::default_provider()
        })
    })
}
