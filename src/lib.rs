//! tidegate: a TCP, UDP, TLS and HTTP load balancer with built-in clustering.
//!
//! Every node runs the complete proxy data plane and a SWIM gossip agent. This crate contains the binary
//! and the library API. `docs/architecture.md` describes the crates that implement them.
//!
//! # Use from Rust
//!
//! The binary is a thin wrapper around this library. These parts can be used without a node:
//!
//! - [`Balancer`]: balances connections that you have accepted across backends, with health checks,
//!   per-client limits and retries;
//! - [`traffic::Limiter`]: a per-client rate limiter with bounded memory that needs no runtime or
//!   clock;
//! - [`net::relay()`] and [`net::relay_legs`]: bidirectional copying between two sockets, with or
//!   without TLS, using `splice(2)` for bulk data;
//! - [`net::tls::Terminator`]: TLS termination with client certificate identities.
//!
//! The modules contain the types that these parts take and return.
//! `docs/library.md` describes them, and `examples/balancer.rs` is a complete example. Only Linux
//! is supported.

#![forbid(unsafe_code)]

mod balancer;
pub mod proxy;
pub mod upstream;

pub use balancer::{BalanceError, Balancer, BalancerBuilder, Served, StartError};

/// Load balancing algorithms.
pub mod balance {
    pub use tidegate_base::balance::Policy;
}

/// Addresses, names and client identities.
pub mod base {
    pub use tidegate_base::common::{
        BackendAddr, Endpoint, EndpointError, Host, Identity, KeyHash, LimitId, NodeId, NodeName,
        PhaseHistogram, Ratio, RuleName,
    };
}

/// The settings and results of health checks.
pub mod health {
    pub use tidegate_base::health::{
        CheckKind, CheckPlan, CircuitState, HealthReport, OutlierPlan, Password, Verdict, Vote,
    };
}

/// Listeners, the relay and TLS.
pub mod net {
    pub use tidegate_net::relay::{
        ByteCounter, MaybeTlsStream, RelayEnd, RelayOptions, Side, relay, relay_legs,
    };
    pub use tidegate_net::{Keepalive, ResolveError, TcpOptions, bind_listeners};

    /// TLS termination, and the settings for TLS toward backends.
    pub mod tls {
        pub use tidegate_net::tls::{
            CertInfo, Certificate, CertificateFiles, ClientsPlan, Expiring, ExpiringKind, FileRole,
            HandshakeFault, MaterialError, OriginatePlan, RevocationLists, Roots, ServedPlan,
            Session, SetupError, TerminatePlan, Terminator, TicketKeys, TicketSecret, TicketSet,
            TlsVersion, Trust,
        };
    }
}

/// Rate limits, bandwidth limits and authorization. The caller passes the current time, so these
/// types need no runtime.
pub mod traffic {
    pub use tidegate_limits::{
        Action, Algorithm, Authorization, AuthorizationPlan, AuthorizationRule, AuthzDecision,
        ClockOrigin, Consistency, Decision, Destination, LimitCounts, LimitKey, LimitPlan,
        LimitScope, LimitSubject, Limiter, OnIsolated, OnPartition, OwnerRequest, Pacer,
        Permission, Quota, Rates, Sharing, ShorthandError, parse_short,
    };
}

/// Compiles the examples in `docs/library.md` as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/library.md")]
struct LibraryPage;
