//! The kinds of filters. A route's filters and its protections are both derived from this list, so a
//! new filter does not compile until `route/protection.rs` says whether it restricts access.

/// A filter without its settings.
#[derive(Clone, Copy)]
pub(in crate::http) enum FilterKind {
    Access,
    RateLimit,
    Auth,
    Concurrency,
    FairQueue,
    Sticky,
    Headers,
    ClientCert,
    RewriteResponses,
    Cache,
    Compression,
    Cors,
    AutoBan,
    AltSvc,
    Grpc,
}

impl FilterKind {
    /// All kinds, in the documented order of checks and of the headers that they add.
    pub(in crate::http) const ALL: [Self; 15] = [
        Self::Access,
        Self::RateLimit,
        Self::Auth,
        Self::Concurrency,
        Self::FairQueue,
        Self::Sticky,
        Self::Headers,
        Self::ClientCert,
        Self::RewriteResponses,
        Self::Cache,
        Self::Compression,
        Self::Cors,
        Self::AutoBan,
        Self::AltSvc,
        Self::Grpc,
    ];
}
