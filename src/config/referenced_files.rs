//! TLS files, user files and files of rate limit overrides. Each is read once per plan, and again when it changes.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::digest::with_overrides_files;
use super::error::Problem;
use super::file_set::FileFingerprints;
use super::plan::Plan;
use super::{overrides, user_file};
use crate::acme::IssuerPlan;
use crate::net::tls::{
    Certificate, CertificateFiles, Expiring, FileRole, MaterialError, OriginatePlan,
    RevocationLists, Roots, TlsMode, Trust,
};
use crate::proxy::RulePlan;
use crate::proxy::auth_plan::{AuthMethod, AuthPlan, UserFile};
use crate::proxy::http_plan::RouteAction;
use crate::traffic::request_limits::OverridePlan;
use crate::upstream::PoolPlan;

/// Caches parsed files, so that all references to the same files share one value.
#[derive(Default)]
pub(super) struct FileCache {
    certificates: HashMap<[Option<PathBuf>; 3], ReadResult<Certificate>>,
    roots: HashMap<PathBuf, ReadResult<Roots>>,
    crls: HashMap<PathBuf, ReadResult<RevocationLists>>,
    users: HashMap<PathBuf, Result<Arc<UserFile>, Vec<Problem>>>,
    /// Fingerprints of all referenced files, including unreadable and uncached ones.
    pub(super) fingerprints: FileFingerprints,
}

type ReadResult<T> = Result<Arc<T>, MaterialError>;

impl FileCache {
    pub(super) fn certificate(&mut self, files: CertificateFiles) -> ReadResult<Certificate> {
        let cache_key = [Some(files.cert.clone()), Some(files.key.clone()), files.ocsp.clone()];
        files.paths().for_each(|file| self.fingerprints.record(file));
        let read = || Certificate::read(files).map(Arc::new);
        self.certificates.entry(cache_key).or_insert_with(read).clone()
    }

    /// Reads the CA certificates in `file`, or returns the cached result.
    pub(super) fn roots(&mut self, file: PathBuf) -> ReadResult<Roots> {
        self.fingerprints.record(&file);
        let read = |file: &PathBuf| Roots::read(file.clone()).map(Arc::new);
        self.roots.entry(file).or_insert_with_key(read).clone()
    }

    pub(super) fn crl(&mut self, file: PathBuf) -> ReadResult<RevocationLists> {
        self.fingerprints.record(&file);
        let read = |file: &PathBuf| RevocationLists::read(file.clone()).map(Arc::new);
        self.crls.entry(file).or_insert_with_key(read).clone()
    }

    pub(super) fn users(&mut self, file: PathBuf) -> Result<Arc<UserFile>, Vec<Problem>> {
        self.fingerprints.record(&file);
        let read = |file: &PathBuf| user_file::read(file).map(Arc::new);
        self.users.entry(file).or_insert_with_key(read).clone()
    }
}

impl Plan {
    /// The TLS files and user files in use, without duplicates.
    pub fn material_files(&self) -> Vec<PathBuf> {
        let mut files = BTreeSet::new();
        for_each_material(&mut self.clone(), |material| match material {
            Material::Certificate(current) => {
                files.extend(current.files.paths().map(Path::to_path_buf))
            }
            Material::Roots(current) | Material::Pinned(current) => {
                files.insert(current.file.clone());
            }
            Material::Crl(current) => drop(files.insert(current.file.clone())),
            Material::Users(current) => drop(files.insert(current.path.clone())),
            Material::Overrides(current) => files.extend(current.file.clone()),
        });
        files.into_iter().collect()
    }

    /// The certificates and CRLs in use that have an expiry date, without duplicates.
    pub fn expiring(&self) -> Vec<Expiring> {
        let mut entries: Vec<Expiring> = Vec::new();
        let mut index_by_key = HashMap::new();
        let mut add = |expiring: Expiring| {
            let Expiring { kind, file, name, serial, until_ms, .. } = &expiring;
            match index_by_key.entry((*kind, file.clone(), name.clone(), serial.clone())) {
                // A bundle may hold a certificate twice, or several of the same name: the one that
                // expires first is reported.
                Entry::Occupied(entry) => {
                    let existing: &mut Expiring = &mut entries[*entry.get()];
                    if *until_ms < existing.until_ms {
                        *existing = expiring;
                    }
                }
                Entry::Vacant(entry) => {
                    entry.insert(entries.len());
                    entries.push(expiring);
                }
            }
        };
        for_each_material(&mut self.clone(), |material| match material {
            Material::Certificate(current) => current.dated().for_each(&mut add),
            Material::Roots(current) => current.dated().for_each(&mut add),
            Material::Crl(current) => current.dated().for_each(&mut add),
            Material::Pinned(_) | Material::Users(_) | Material::Overrides(_) => {}
        });
        entries
    }

    /// The names of the rules that use each certificate or CA file.
    pub fn rules_by_certificate_file(&self) -> HashMap<PathBuf, BTreeSet<String>> {
        let mut rules: HashMap<PathBuf, BTreeSet<String>> = HashMap::new();
        for rule in &self.rules {
            for_each_rule_material(&mut rule.clone(), &mut |material| {
                let file = match material {
                    Material::Certificate(current) => current.files.cert.clone(),
                    Material::Roots(current) => current.file.clone(),
                    _ => return,
                };
                rules.entry(file).or_default().insert(rule.name.to_string());
            });
        }
        for (rule, names) in &self.acme.rules {
            // All names of a rule have the same issuer.
            let issuer = names.first().and_then(|name| self.acme.names.get(name));
            if let Some(ca) = issuer.and_then(|issuer| issuer.ca.as_ref()) {
                rules.entry(ca.file.clone()).or_default().insert(rule.to_string());
            }
        }
        rules
    }

    /// Combines [`Plan::reload_credentials`] and [`Plan::reload_overrides`].
    pub fn reload_material(&self) -> (Plan, Vec<MaterialError>) {
        let (plan, mut errors) = self.reload_credentials();
        let (plan, override_errors) = plan.reload_overrides();
        errors.extend(override_errors);
        (plan, errors)
    }

    /// Reloads the files of rate limit overrides, and updates the digest. Returns the updated plan
    /// and one error for each unusable file, which keeps its previous content.
    pub fn reload_overrides(&self) -> (Plan, Vec<MaterialError>) {
        let mut plan = self.clone();
        let mut errors: Vec<MaterialError> = Vec::new();
        for_each_material(&mut plan, |material| {
            if let Material::Overrides(current) = material {
                let error = reload_overrides_file(current).err();
                errors.extend(error.filter(|error| !errors.contains(error)));
            }
        });
        plan.digest = with_overrides_files(&plan);
        (plan, errors)
    }

    /// Reloads the TLS files, user files and admin token. Returns the updated plan and one error
    /// for each unusable file. Such a file keeps its previous content and does not hold back the
    /// others, which may contain revocations.
    pub fn reload_credentials(&self) -> (Plan, Vec<MaterialError>) {
        let mut plan = self.clone();
        let mut cache = FileCache::default();
        let mut errors: Vec<MaterialError> = Vec::new();
        for_each_material(&mut plan, |material| {
            let result = match material {
                Material::Certificate(current) => {
                    cache.certificate(current.files.clone()).map(|new| *current = new)
                }
                Material::Roots(current) | Material::Pinned(current) => {
                    cache.roots(current.file.clone()).map(|new| *current = new)
                }
                Material::Crl(current) => cache.crl(current.file.clone()).map(|new| *current = new),
                Material::Overrides(_) => Ok(()),
                Material::Users(current) => match cache.users(current.path.clone()) {
                    Ok(new) => {
                        *current = new;
                        Ok(())
                    }
                    Err(mut problems) => {
                        if let Some(remaining) = user_file::without_revoked(current) {
                            *current = Arc::new(remaining);
                        }
                        let Problem { message, hint } = problems.swap_remove(0);
                        Err(MaterialError { which: FileRole::Users, what: message, remedy: hint })
                    }
                },
            };
            errors.extend(result.err().filter(|error| !errors.contains(error)));
        });
        if let Err(Problem { message, hint }) = plan.admin.reload_token() {
            errors.push(MaterialError { which: FileRole::Users, what: message, remedy: hint });
        }
        (plan, errors)
    }
}

/// Reads the file of `current` again, if it has one.
fn reload_overrides_file(current: &mut Arc<OverridePlan>) -> Result<(), MaterialError> {
    let Some(path) = &current.file else { return Ok(()) };
    let plan = overrides::with_file(current, path).map_err(|mut problems| {
        let Problem { message, hint } = problems.swap_remove(0);
        MaterialError { which: FileRole::Users, what: message, remedy: hint }
    })?;
    *current = Arc::new(plan);
    Ok(())
}

/// Certificates, revocation lists, users or overrides that were read from files.
enum Material<'a> {
    Certificate(&'a mut Arc<Certificate>),
    Roots(&'a mut Arc<Roots>),
    /// Pinned certificates, whose dates do not matter.
    Pinned(&'a mut Arc<Roots>),
    Crl(&'a mut Arc<RevocationLists>),
    Users(&'a mut Arc<UserFile>),
    Overrides(&'a mut Arc<OverridePlan>),
}

/// Visits all file-backed values in a plan. Shared values remain shared.
fn for_each_material(plan: &mut Plan, mut visit: impl FnMut(Material<'_>)) {
    if let Some(certificate) = &mut plan.admin.tls {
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
    for rule in plan.filters.values_mut() {
        let settings = iter::once(&mut rule.rule).chain(&mut rule.routes);
        let overrides = settings.flat_map(|settings| &mut settings.quotas.overrides);
        let shared = rule.shared_limits.iter_mut().map(|limit| &mut limit.overrides);
        overrides.chain(shared).flatten().for_each(|plan| visit(Material::Overrides(plan)));
    }
    for rule in &mut plan.rules {
        for_each_rule_material(rule, &mut visit);
    }
}

fn for_each_rule_material(rule: &mut RulePlan, visit: &mut impl FnMut(Material<'_>)) {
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
    for pool in pools(rule) {
        let backend_tls = pool.backends.iter_mut().filter_map(|backend| backend.tls.as_mut());
        for tls in backend_tls.chain(pool.tls.as_mut()) {
            visit_backend_tls(tls, &mut visited_tls, visit);
        }
    }
    let Some(http) = &mut rule.http else { return };
    let mut visited_auth: HashMap<*const AuthPlan, Arc<AuthPlan>> = HashMap::new();
    let route_options = http.routes.iter_mut().map(|route| &mut route.options);
    let all_options = iter::once(&mut http.options).chain(route_options);
    for auth in all_options.filter_map(|options| options.auth.as_mut()) {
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
    }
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

/// The pools of a rule and of its routes.
fn pools(rule: &mut RulePlan) -> impl Iterator<Item = &mut PoolPlan> {
    let routes = rule.http.iter_mut().flat_map(|http| &mut http.routes);
    let groups = routes.flat_map(|route| match &mut route.action {
        RouteAction::Forward(groups) => &mut groups[..],
        RouteAction::Redirect { .. } | RouteAction::Respond { .. } => &mut [],
    });
    iter::once(&mut rule.pool).chain(groups.map(|group| &mut group.pool))
}
