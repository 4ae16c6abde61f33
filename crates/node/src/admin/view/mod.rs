//! The read-only views of the admin API. Each request reads the node's current state.

mod backends;
mod bans;
mod cache;
mod certificates;
mod limits;
mod members;
mod problems;
mod requests;
mod rules;
mod status;

use std::sync::Arc;

use tidegate_admin::api_types::{self, Certificates};
use tidegate_admin::overview::aggregate::LocalViews;
use tidegate_base::common::NodeName;
use tidegate_discovery::Watches;

pub(crate) use self::members::MemberList;
pub(crate) use self::problems::ProblemList;
pub(crate) use self::status::StatusView;
use crate::change::reload::FileRefresher;
use crate::listeners::AssignedPorts;
use crate::overrides::bans::BanEnforcer;
use crate::state::ActiveConfig;
pub(crate) use cache::cache_stats;
pub(crate) use certificates::CertificateViews;

/// Describes the running rules, and their backends, limits, bans and certificates.
pub(crate) struct RuleViews {
    name: NodeName,
    config: Arc<ActiveConfig>,
    certificates: Arc<CertificateViews>,
    discovery: Arc<Watches>,
    bans: Arc<BanEnforcer>,
    files: Arc<FileRefresher>,
    ports: AssignedPorts,
}

impl RuleViews {
    pub(crate) fn new(
        name: NodeName,
        config: Arc<ActiveConfig>,
        certificates: Arc<CertificateViews>,
        discovery: Arc<Watches>,
        bans: Arc<BanEnforcer>,
        files: Arc<FileRefresher>,
        ports: AssignedPorts,
    ) -> Self {
        RuleViews { name, config, certificates, discovery, bans, files, ports }
    }

    pub(super) fn rules(&self) -> api_types::Rules {
        rules::view(&self.name, &self.config.snapshot(), &self.ports)
    }

    pub(super) fn backends(&self) -> api_types::Backends {
        backends::view(&self.name, &self.config.snapshot(), &self.discovery)
    }

    pub(super) fn limits(&self) -> api_types::Limits {
        limits::view(&self.name, &self.config.snapshot())
    }

    pub(super) fn bans(&self) -> api_types::Bans {
        bans::view(&self.bans)
    }

    pub(super) fn certificates(&self) -> Certificates {
        self.certificates.all(self.files.error())
    }

    /// This node's part of the overview.
    pub(super) fn local_views(
        &self,
        status: api_types::Status,
        members: api_types::Members,
    ) -> LocalViews {
        LocalViews {
            status,
            members,
            rules: self.rules(),
            backends: self.backends(),
            limits: self.limits(),
            bans: bans::view(&self.bans),
            acme: self.certificates.acme_names(),
        }
    }
}
