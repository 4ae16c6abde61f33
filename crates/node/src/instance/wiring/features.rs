//! Connects the optional features, such as ACME, discovery and floating IPs.

use std::sync::Arc;

use tokio::sync::watch;

use super::Core;
use super::serving::Serving;
use super::stores::Stores;
use crate::admin::tail::TailService;
use crate::admission::OwnerService;
use crate::lifecycle::upgrade::relay;
use crate::peers::seeds::Seeds;
use crate::replicated::Collections;
#[cfg(test)]
use crate::replicated::example::BlockedUsers;
use crate::services::acme::AcmeService;
use crate::services::active_backends::{ActiveBackendDeps, ActiveBackends};
use crate::services::attendance::{Attendance, AttendanceDeps};
use crate::services::credential_files::CredentialSync;
use crate::services::credentials::CredentialService;
use crate::services::discovery::{DiscoveryService, ObsoleteDrains, Preflight};
use crate::services::expiry::ExpiryMonitor;
use crate::services::floating_ips::FloatingIpMonitor;
use crate::services::flow_copies::FlowCopies;
use crate::services::invitations::InvitationService;
use crate::services::kernel_forwarding::KernelForwarding;
use crate::services::maintenance::MaintenanceControl;
use crate::services::purges::PurgeService;
use crate::services::quic::QuicResets;
use crate::services::readiness::SurveyService;
use crate::services::webhooks::Notifier;
use crate::sign_in::{SessionService, StandaloneSecret};

pub(crate) struct Features {
    pub(crate) collections: Arc<Collections>,
    pub(crate) kernel_forwarding: Arc<KernelForwarding>,
    pub(crate) flow_copies: Arc<FlowCopies>,
    pub(crate) purge_service: Arc<PurgeService>,
    pub(crate) maintenance_control: Arc<MaintenanceControl>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) active_backends: Arc<ActiveBackends>,
    pub(crate) floating_ip_monitor: Arc<FloatingIpMonitor>,
    pub(crate) acme_service: Arc<AcmeService>,
    pub(crate) credentials: Arc<CredentialService>,
    pub(crate) session_secret: Arc<StandaloneSecret>,
    pub(crate) sessions: Arc<SessionService>,
    pub(crate) survey: Arc<SurveyService>,
    pub(crate) credential_files: Arc<CredentialSync>,
    pub(crate) preflight: Arc<Preflight>,
    pub(crate) discovery_service: Arc<DiscoveryService>,
    pub(crate) invitations: Arc<InvitationService>,
    pub(crate) tail_service: Arc<TailService>,
    pub(crate) quic_resets: Arc<QuicResets>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) owner_service: Option<Arc<OwnerService>>,
}

impl Features {
    pub(crate) fn connect(core: &Core, stores: &Stores, serving: &Serving) -> Self {
        let kernel_forwarding = Arc::new(KernelForwarding::new(
            core.node.clone(),
            core.workers.clone(),
            serving.readiness.clone(),
        ));
        let flow_copies = Arc::new(FlowCopies::new(
            core.node.clone(),
            stores.floating_ips.clone(),
            kernel_forwarding.clone(),
            stores.flow_channel.clone(),
        ));
        let purge_service = Arc::new(PurgeService::new(
            core.node.clone(),
            core.rule_deps.caches.clone(),
            stores.purges.clone(),
            stores.purge_store.clone(),
        ));
        let maintenance_control = Arc::new(MaintenanceControl {
            node: core.node.clone(),
            gate: core.gate.clone(),
            maintenance: stores.maintenance.clone(),
            floating_ips: stores.floating_ips.clone(),
            readiness: serving.readiness.clone(),
        });
        let seeds = watch::Sender::new(Seeds::default());
        let attendance = Arc::new(Attendance::new(AttendanceDeps {
            node: core.node.clone(),
            seeds: seeds.subscribe(),
            maintenance: stores.maintenance.clone(),
            acceptor: stores.shared_config.as_ref().map(|shared| shared.acceptor.clone()),
        }));
        let active_backends = Arc::new(ActiveBackends::new(ActiveBackendDeps {
            node: core.node.clone(),
            overrides: core.overrides.clone(),
            pool_overrides: serving.pool_overrides.clone(),
            attendance: attendance.clone(),
            readiness: serving.readiness.clone(),
        }));
        let floating_ip_monitor = Arc::new(FloatingIpMonitor {
            node: core.node.clone(),
            workers: core.workers.clone(),
            old_processes: core.old_processes.clone(),
            maintenance: stores.maintenance.clone(),
            floating_ips: stores.floating_ips.clone(),
            readiness: serving.readiness.clone(),
        });
        let acme_service = Arc::new(AcmeService::new(
            core.node.clone(),
            stores.shared_config.clone(),
            stores.acme.clone(),
        ));
        let credentials = Arc::new(CredentialService::new(
            core.node.clone(),
            attendance.clone(),
            stores.credentials.clone(),
            serving.readiness.gate.clone(),
            core.old_processes.clone(),
        ));
        let session_secret =
            StandaloneSecret::new(core.node.clone(), core.rule_deps.sessions.clone());
        let sessions = SessionService::new(
            core.node.clone(),
            core.rule_deps.sessions.clone(),
            stores.session_channel.clone(),
            core.rule_deps.resolver.clone(),
        );
        let survey = Arc::new(SurveyService {
            gate: serving.readiness.gate.clone(),
            attendance: attendance.clone(),
            credentials: credentials.clone(),
            seeds,
        });
        let credential_files =
            Arc::new(CredentialSync::new(core.node.clone(), core.rule_deps.revocations.clone()));
        let preflight = Arc::new(Preflight::new(
            core.node.config.clone(),
            stores.discovery.clone(),
            serving.pool_overrides.clone(),
        ));
        let obsolete_drains = Arc::new(ObsoleteDrains::new(
            core.node.clone(),
            core.overrides.clone(),
            stores.discovery.clone(),
            serving.pool_overrides.clone(),
        ));
        let discovery_service = Arc::new(DiscoveryService::new(
            core.node.phase.clone(),
            core.node.config.clone(),
            stores.discovery.clone(),
            stores.discovery_file.clone(),
            serving.readiness.clone(),
            preflight.clone(),
            obsolete_drains.clone(),
        ));
        let invitations = Arc::new(InvitationService {
            node: core.node.clone(),
            join_gate: serving.readiness.gate.clone(),
            invitations: Default::default(),
            admissions: Default::default(),
            admitted: Default::default(),
        });
        let tail_service = Arc::new(TailService::new(
            core.node.clone(),
            core.workers.clone(),
            core.old_processes.clone(),
            stores.tails.clone(),
        ));
        let quic_resets = Arc::new(QuicResets::new(
            core.node.clone(),
            core.quic_router.clone(),
            core.rule_deps.tickets.clone(),
        ));
        let notifier = Arc::new(Notifier::new(
            core.node.clone(),
            core.node.name.clone(),
            core.rule_deps.resolver.clone(),
        ));
        let expiry = Arc::new(ExpiryMonitor::new(
            core.node.config.clone(),
            core.problem_times.clone(),
            core.rule_deps.events.clone(),
            stores.acme.clone(),
        ));
        let owner_service = stores.state_owner.clone().and_then(|owner| {
            Some(Arc::new(OwnerService {
                node: core.node.clone(),
                cluster: core.node.cluster.clone()?,
                owner,
                shared_config: stores.shared_config.clone(),
                seeds: survey.seeds.subscribe(),
                client: serving.readiness.gate.client.clone()?,
                introductions: Default::default(),
            }))
        });
        let relay = relay(core.old_processes.clone(), core.delegate.clone());
        let mut collections = Collections::new(core.node.clone(), relay);
        collections.add(stores.maintenance.clone());
        collections.add(credential_files.clone());
        collections.add(sessions.owners.clone());
        collections.add(notifier.clone());
        if core.node.cluster.is_some() {
            collections.add(attendance.clone());
        }
        #[cfg(test)]
        collections.add(Arc::new(BlockedUsers::new(&core.node.config.boot_plan)));
        Features {
            collections: Arc::new(collections),
            kernel_forwarding,
            flow_copies,
            purge_service,
            maintenance_control,
            attendance,
            active_backends,
            floating_ip_monitor,
            acme_service,
            credentials,
            session_secret,
            sessions,
            survey,
            credential_files,
            preflight,
            discovery_service,
            invitations,
            tail_service,
            quic_resets,
            expiry,
            notifier,
            owner_service,
        }
    }
}
