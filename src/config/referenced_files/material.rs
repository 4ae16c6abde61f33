//! Visits the values of a plan that were read from files.

use std::collections::HashMap;
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::acme::IssuerPlan;
use crate::config::plan::Plan;
use crate::http::error_page::{ErrorPage, ErrorPages};
use crate::internal::proxy::RuleSpec;
use crate::internal::proxy::auth_plan::{AuthMethod, AuthPlan, UserFile};
use crate::internal::upstream::CheckTls;
use crate::net::tls::{Certificate, OriginatePlan, RevocationLists, Roots, TlsMode, Trust};
use crate::traffic::request_limits::OverridePlan;

/// Certificates, revocation lists, users, overrides or pages that were read from files.
pub(super) enum Material<'a> {
    Certificate(&'a mut Arc<Certificate>),
    Roots(&'a mut Arc<Roots>),
    /// Pinned certificates, whose dates do not matter.
    Pinned(&'a mut Arc<Roots>),
    Crl(&'a mut Arc<RevocationLists>),
    Users(&'a mut Arc<UserFile>),
    Overrides(&'a mut Arc<OverridePlan>),
    Page(&'a mut Arc<ErrorPage>),
}

impl Material<'_> {
    /// The files that the value was read from.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        match self {
            Material::Certificate(current) => {
                current.files.paths().map(Path::to_path_buf).collect()
            }
            Material::Roots(current) | Material::Pinned(current) => vec![current.file.clone()],
            Material::Crl(current) => vec![current.file.clone()],
            Material::Users(current) => vec![current.path.clone()],
            Material::Overrides(current) => Vec::from_iter(current.file.clone()),
            Material::Page(current) => Vec::from_iter(current.file().map(Path::to_path_buf)),
        }
    }
}

/// Visits all file-backed values in a plan. Shared values remain shared.
pub(super) fn for_each_material(plan: &mut Plan, mut visit: impl FnMut(Material<'_>)) {
    if let Some(certificate) = &mut plan.node.admin.tls {
        visit(Material::Certificate(certificate));
    }
    let mut visited_issuers: HashMap<*const IssuerPlan, Arc<IssuerPlan>> = HashMap::new();
    for issuer in plan.acme.names.values_mut().filter(|issuer| issuer.ca.is_some()) {
        let updated = visited_issuers.entry(Arc::as_ptr(issuer)).or_insert_with(|| {
            let mut plan = IssuerPlan::clone(issuer);
            plan.ca.iter_mut().for_each(|ca| visit(Material::Roots(ca)));
            Arc::new(plan)
        });
        *issuer = Arc::clone(updated);
    }
    for rule in plan.rules.iter_mut() {
        for_each_rule_material(rule, &mut visit);
    }
}

pub(super) fn for_each_rule_material(rule: &mut RuleSpec, visit: &mut impl FnMut(Material<'_>)) {
    if let Some(TlsMode::Terminate(tls)) = rule.tls.as_mut().map(|tls| &mut tls.mode) {
        for served in &mut tls.certificates {
            visit(Material::Certificate(&mut served.certificate));
        }
        if let Some(clients) = &mut tls.clients {
            visit(Material::Roots(&mut clients.ca));
            clients.crl.iter_mut().for_each(|crl| visit(Material::Crl(crl)));
        }
    }
    let mut visited_tls = VisitedTlsPlans::new();
    for pool in rule.pools_mut() {
        let backend_tls = pool.backends.iter_mut().filter_map(|backend| backend.tls.as_mut());
        let check_tls = check_tls(&mut pool.check_tls);
        for tls in backend_tls.chain(pool.tls.as_mut()).chain(check_tls) {
            visit_backend_tls(tls, &mut visited_tls, visit);
        }
    }
    let Some(http) = &mut rule.http else { return };
    let quotas =
        iter::once(&mut http.quotas).chain(http.routes.iter_mut().map(|route| &mut route.quotas));
    let overrides = quotas.flat_map(|quotas| &mut quotas.overrides);
    let shared = http.shared_limits.iter_mut().map(|limit| &mut limit.overrides);
    overrides.chain(shared).flatten().for_each(|plan| visit(Material::Overrides(plan)));
    let mut visited_pages: HashMap<*const ErrorPages, Arc<ErrorPages>> = HashMap::new();
    http.update_options(|options| {
        let pages = &mut options.error_pages;
        let updated = visited_pages.entry(Arc::as_ptr(pages)).or_insert_with(|| {
            let mut pages = ErrorPages::clone(pages);
            pages.pages_mut().for_each(|page| visit(Material::Page(page)));
            Arc::new(pages)
        });
        *pages = Arc::clone(updated);
    });
    let mut visited_auth: HashMap<*const AuthPlan, Arc<AuthPlan>> = HashMap::new();
    http.update_options(|options| {
        let Some(auth) = &mut options.auth else { return };
        let new = visited_auth.entry(Arc::as_ptr(auth)).or_insert_with(|| {
            let mut plan = AuthPlan::clone(auth);
            match &mut plan.by {
                AuthMethod::Basic { file, .. } => visit(Material::Users(file)),
                AuthMethod::Forward(forward) => {
                    for tls in forward.pool.backends.iter_mut().filter_map(|b| b.tls.as_mut()) {
                        visit_backend_tls(tls, &mut visited_tls, visit);
                    }
                }
            }
            Arc::new(plan)
        });
        *auth = Arc::clone(new);
    });
}

/// Plans that were already visited, keyed by their original address.
type VisitedTlsPlans = HashMap<*const OriginatePlan, Arc<OriginatePlan>>;

/// Visits the certificate and CA files of one backend TLS plan, and replaces `tls` with the
/// updated plan. `visited_tls` ensures that a shared plan is visited once and stays shared.
fn visit_backend_tls(
    tls: &mut Arc<OriginatePlan>,
    visited_tls: &mut VisitedTlsPlans,
    visit: &mut impl FnMut(Material<'_>),
) {
    let updated = visited_tls.entry(Arc::as_ptr(tls)).or_insert_with(|| {
        let mut plan = OriginatePlan::clone(tls);
        plan.certificate.iter_mut().for_each(|current| visit(Material::Certificate(current)));
        match &mut plan.trust {
            Trust::Roots(roots) => visit(Material::Roots(roots)),
            Trust::Pinned(pinned) => visit(Material::Pinned(pinned)),
            Trust::System | Trust::Anybody => {}
        }
        Arc::new(plan)
    });
    *tls = Arc::clone(updated);
}

fn check_tls(setting: &mut CheckTls) -> Option<&mut Arc<OriginatePlan>> {
    match setting {
        CheckTls::Enabled(tls) => Some(tls),
        CheckTls::Inherited | CheckTls::Disabled => None,
    }
}
