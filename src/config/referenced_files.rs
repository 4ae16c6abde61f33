//! TLS files and user files. Each is read once per plan, and again when it changes.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::Problem;
use super::file_set::FileFingerprints;
use super::plan::Plan;
use super::user_file;
use crate::net::tls::{
    Certificate, CertificateFiles, Expiring, FileRole, MaterialError, OriginatePlan,
    RevocationLists, Roots, TlsMode, Trust,
};
use crate::proxy::RulePlan;
use crate::proxy::auth_plan::{AuthMethod, AuthPlan, UserFile};
use crate::proxy::http_plan::RouteAction;
use crate::upstream::PoolPlan;

/// Caches parsed files, so that all references to the same files share one value.
#[derive(Default)]
pub(super) struct FileCache {
    certificates: HashMap<[Option<PathBuf>; 3], Read<Certificate>>,
    roots: HashMap<PathBuf, Read<Roots>>,
    crls: HashMap<PathBuf, Read<RevocationLists>>,
    users: HashMap<PathBuf, Result<Arc<UserFile>, Vec<Problem>>>,
    /// Fingerprints of all referenced files, including unreadable and uncached ones.
    pub(super) fingerprints: FileFingerprints,
}

type Read<T> = Result<Arc<T>, MaterialError>;

impl FileCache {
    pub(super) fn certificate(&mut self, files: CertificateFiles) -> Read<Certificate> {
        let name = [Some(files.cert.clone()), Some(files.key.clone()), files.ocsp.clone()];
        files.paths().for_each(|file| self.fingerprints.record(file));
        let read = || Certificate::read(files).map(Arc::new);
        self.certificates.entry(name).or_insert_with(read).clone()
    }

    pub(super) fn roots(&mut self, file: PathBuf) -> Read<Roots> {
        self.fingerprints.record(&file);
        let read = |file: &PathBuf| Roots::read(file.clone()).map(Arc::new);
        self.roots.entry(file).or_insert_with_key(read).clone()
    }

    pub(super) fn crl(&mut self, file: PathBuf) -> Read<RevocationLists> {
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
            Material::Certificate(held) => files.extend(held.files.paths().map(Path::to_path_buf)),
            Material::Roots(held) | Material::Pinned(held) => {
                files.insert(held.file.clone());
            }
            Material::Crl(held) => drop(files.insert(held.file.clone())),
            Material::Users(held) => drop(files.insert(held.path.clone())),
        });
        files.into_iter().collect()
    }

    /// Everything in use that has an expiry date, without duplicates.
    pub fn expiring(&self) -> Vec<Expiring> {
        let mut found: Vec<Expiring> = Vec::new();
        let mut known = HashMap::new();
        let mut add = |dated: Expiring| {
            let Expiring { kind, file, name, serial, until_ms, .. } = &dated;
            match known.entry((*kind, file.clone(), name.clone(), serial.clone())) {
                // A bundle may hold a certificate twice, or several of the same name: the one that
                // expires first is reported.
                Entry::Occupied(at) => {
                    let known: &mut Expiring = &mut found[*at.get()];
                    if *until_ms < known.until_ms {
                        *known = dated;
                    }
                }
                Entry::Vacant(at) => {
                    at.insert(found.len());
                    found.push(dated);
                }
            }
        };
        for_each_material(&mut self.clone(), |material| match material {
            Material::Certificate(held) => held.dated().for_each(&mut add),
            Material::Roots(held) => held.dated().for_each(&mut add),
            Material::Crl(held) => held.dated().for_each(&mut add),
            Material::Pinned(_) | Material::Users(_) => {}
        });
        found
    }

    /// Reads these files and the admin token again. Returns the updated plan and one error for each
    /// unusable file. Such a file keeps its previous content and does not hold back the others,
    /// which may contain revocations.
    pub fn reload_material(&self) -> (Plan, Vec<MaterialError>) {
        let mut plan = self.clone();
        let mut cache = FileCache::default();
        let mut errors: Vec<MaterialError> = Vec::new();
        for_each_material(&mut plan, |material| {
            let read = match material {
                Material::Certificate(held) => {
                    cache.certificate(held.files.clone()).map(|new| *held = new)
                }
                Material::Roots(held) | Material::Pinned(held) => {
                    cache.roots(held.file.clone()).map(|new| *held = new)
                }
                Material::Crl(held) => cache.crl(held.file.clone()).map(|new| *held = new),
                Material::Users(held) => match cache.users(held.path.clone()) {
                    Ok(new) => {
                        *held = new;
                        Ok(())
                    }
                    Err(mut problems) => {
                        if let Some(remaining) = user_file::without_revoked(held) {
                            *held = Arc::new(remaining);
                        }
                        let Problem { message, hint } = problems.swap_remove(0);
                        Err(MaterialError { which: FileRole::Users, what: message, remedy: hint })
                    }
                },
            };
            errors.extend(read.err().filter(|error| !errors.contains(error)));
        });
        if let Err(Problem { message, hint }) = plan.admin.reload_token() {
            errors.push(MaterialError { which: FileRole::Users, what: message, remedy: hint });
        }
        (plan, errors)
    }
}

/// Certificates, revocation lists or users that were read from files.
enum Material<'a> {
    Certificate(&'a mut Arc<Certificate>),
    Roots(&'a mut Arc<Roots>),
    /// Pinned certificates, whose dates do not matter.
    Pinned(&'a mut Arc<Roots>),
    Crl(&'a mut Arc<RevocationLists>),
    Users(&'a mut Arc<UserFile>),
}

/// Visits all file-backed values in a plan. Shared values remain shared.
fn for_each_material(plan: &mut Plan, mut visit: impl FnMut(Material<'_>)) {
    if let Some(certificate) = &mut plan.admin.tls {
        visit(Material::Certificate(certificate));
    }
    for rule in &mut plan.rules {
        if let Some(TlsMode::Terminate(tls)) = rule.tls.as_mut().map(|tls| &mut tls.mode) {
            for served in &mut tls.certificates {
                visit(Material::Certificate(&mut served.certificate));
            }
            if let Some(clients) = &mut tls.clients {
                visit(Material::Roots(&mut clients.ca));
                clients.crl.iter_mut().for_each(|crl| visit(Material::Crl(crl)));
            }
        }
        let mut done = Renewed::new();
        for pool in pools(rule) {
            let of_backends = pool.backends.iter_mut().filter_map(|backend| backend.tls.as_mut());
            for tls in of_backends.chain(pool.tls.as_mut()) {
                renew_tls(tls, &mut done, &mut visit);
            }
        }
        let Some(http) = &mut rule.http else { continue };
        let mut renewed: HashMap<*const AuthPlan, Arc<AuthPlan>> = HashMap::new();
        let of_routes = http.routes.iter_mut().map(|route| &mut route.options);
        let all = iter::once(&mut http.options).chain(of_routes);
        for auth in all.filter_map(|options| options.auth.as_mut()) {
            let new = renewed.entry(Arc::as_ptr(auth)).or_insert_with(|| {
                let mut plan = AuthPlan::clone(auth);
                match &mut plan.by {
                    AuthMethod::Basic { file, .. } => visit(Material::Users(file)),
                    AuthMethod::Forward(forward) => {
                        for tls in forward.pool.backends.iter_mut().filter_map(|b| b.tls.as_mut()) {
                            renew_tls(tls, &mut done, &mut visit);
                        }
                    }
                }
                Arc::new(plan)
            });
            *auth = Arc::clone(new);
        }
    }
}

/// Plans that were already visited, keyed by their original address.
type Renewed = HashMap<*const OriginatePlan, Arc<OriginatePlan>>;

fn renew_tls(
    tls: &mut Arc<OriginatePlan>,
    done: &mut Renewed,
    visit: &mut impl FnMut(Material<'_>),
) {
    let renewed = done.entry(Arc::as_ptr(tls)).or_insert_with(|| {
        let mut plan = OriginatePlan::clone(tls);
        plan.certificate.iter_mut().for_each(|held| visit(Material::Certificate(held)));
        match &mut plan.trust {
            Trust::Roots(roots) => visit(Material::Roots(roots)),
            Trust::Pinned(pinned) => visit(Material::Pinned(pinned)),
            Trust::System | Trust::Anybody => {}
        }
        Arc::new(plan)
    });
    *tls = Arc::clone(renewed);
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
