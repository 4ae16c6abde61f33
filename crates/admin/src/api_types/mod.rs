//! The types of the JSON API. Clients depend on the field names, so fields may only be added.

mod all_nodes;
mod backends;
mod cache;
mod certificates;
mod changes;
mod events;
mod floating_ips;
mod limits;
mod members;
mod overrides;
mod peers;
mod requests;
mod rules;
mod status;
mod upgrade;

pub use all_nodes::{MissingNode, NodeResponse, NodeResponses};
pub use backends::{Backend, Backends, CheckResult, Circuit, DiscoveredService, Ejection};
pub use cache::{
    CacheExplanation, CacheStats, RuleExplanation, StoredEncoding, StoredVariant, UnstoredResponse,
    UrlOwner, UrlState, VariantFreshness,
};
pub use certificates::{
    AcmeProblem, AcmeProblemKind, AcmeStatus, Certificate, CertificateSource, CertificateState,
    Certificates, OnDemandStatus, OnDemandUse, OrderError,
};
pub(crate) use changes::path_within_route;
pub use changes::{RuleChange, SiteChange};
pub use events::{Author, Event, Events};
pub use floating_ips::{FloatingIp, FloatingIpCopies, FloatingIpState, FloatingIps};
pub use limits::{Limit, Limits};
pub use members::{AbsentMember, BrokenLink, Member, Members};
pub use overrides::{BackendOverride, Ban, Bans};
pub use peers::{AbsentPeerLink, PeerLink, PeerLinks};
pub use requests::{Latency, Requests};
pub use rules::{MirrorComparison, Route, Rule, Rules};
pub use status::{
    CertificateStatus, ConfigStatus, FailingRule, GossipStatus, ReloadResult, StateStatus, Status,
    TicketStatus, TopicStatus, UnservedRule,
};
pub use upgrade::{DrainingProcess, NodeProcess, Upgraded};

pub use crate::problems::ProblemKind;
