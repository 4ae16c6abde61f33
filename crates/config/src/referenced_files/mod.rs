//! The files that a configuration names. Each is read once per plan, and again when it changes.
//!
//! `FileCache` records the files that are read, for bundles. Watching, reloading and expiry checks
//! all use the visitors in `material`.

pub(crate) mod api_keys;
mod client_secret;
pub mod credential_files;
pub mod descriptions;
pub mod discovery_token;
pub(crate) mod emptied;
mod expiry;
mod jwt_keys;
pub(crate) mod kinds;
mod lockouts;
mod material;
mod network_file;
mod network_uses;
pub(crate) mod overrides;
mod page;
pub(crate) mod refresh;
mod saved_copies;
mod signing_secret;
mod user_file;
mod watched;

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::file::FileExpiry;
use tidegate_http::local::error_page::ErrorPage;
use tidegate_limits::NetworkList;
use tidegate_limits::request_limits::OverridePlan;
use tidegate_net::tls::{
    CaPurpose, Certificate, CertificateFiles, Expiring, FileRole, MaterialError, RevocationLists,
    Roots,
};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::jwt_keys::{KeyFile, KeyFileFormat};
use tidegate_proxy::plan::auth_plan::UserFile;
use tidegate_proxy::plan::jwt_plan::ApiKeyFile;
use tidegate_proxy::plan::oidc_plan::ClientSecret;

use crate::error::Problem;
use crate::plan::Plan;
use crate::plan::webhook::SigningSecret;
use crate::watch::fingerprints::FileFingerprints;
use api_keys::RejectedKeys;
use expiry::{reload_api_keys, reload_jwt_keys, reload_users};
use material::{Material, read_material, read_rule_material};
use saved_copies::Originals;

/// Caches parsed files, so that all references to the same files share one value.
#[derive(Default)]
pub(crate) struct FileCache {
    certificates: HashMap<[Option<PathBuf>; 3], ReadResult<Certificate>>,
    roots: HashMap<(PathBuf, CaPurpose), ReadResult<Roots>>,
    crls: HashMap<(PathBuf, Option<Duration>), ReadResult<RevocationLists>>,
    users: HashMap<PathBuf, Result<Arc<UserFile>, Vec<Problem>>>,
    api_keys: HashMap<PathBuf, Result<Arc<ApiKeyFile>, RejectedKeys>>,
    jwt_keys: HashMap<(PathBuf, KeyFileFormat), Result<Arc<KeyFile>, Problem>>,
    networks: HashMap<PathBuf, Result<Arc<NetworkList>, Vec<Problem>>>,
    pages: HashMap<PathBuf, Result<Arc<ErrorPage>, Problem>>,
    /// Fingerprints of all referenced files, including unreadable and uncached ones.
    pub(crate) fingerprints: FileFingerprints,
}

type ReadResult<T> = Result<Arc<T>, MaterialError>;

impl FileCache {
    pub(crate) fn certificate(&mut self, files: CertificateFiles) -> ReadResult<Certificate> {
        let cache_key = [Some(files.cert.clone()), Some(files.key.clone()), files.ocsp.clone()];
        files.paths().for_each(|file| self.fingerprints.record(file));
        let read = || Certificate::read(files).map(Arc::new);
        self.certificates.entry(cache_key).or_insert_with(read).clone()
    }

    /// Reads the CA certificates in `file`, or returns the cached result.
    pub(crate) fn roots(&mut self, file: PathBuf, purpose: CaPurpose) -> ReadResult<Roots> {
        self.fingerprints.record(&file);
        let read = |(file, _): &(PathBuf, _)| Roots::read_for(file.clone(), purpose).map(Arc::new);
        self.roots.entry((file, purpose)).or_insert_with_key(read).clone()
    }

    pub(crate) fn crl(
        &mut self,
        file: PathBuf,
        max_stale: Option<Duration>,
    ) -> ReadResult<RevocationLists> {
        self.fingerprints.record(&file);
        let read = |(file, _): &(PathBuf, _)| {
            RevocationLists::read(file.clone())
                .map(|lists| Arc::new(lists.with_max_stale(max_stale)))
        };
        self.crls.entry((file, max_stale)).or_insert_with_key(read).clone()
    }

    pub(crate) fn networks(&mut self, file: PathBuf) -> Result<Arc<NetworkList>, Vec<Problem>> {
        self.fingerprints.record(&file);
        let read = |file: &PathBuf| network_file::read(file).map(Arc::new);
        self.networks.entry(file).or_insert_with_key(read).clone()
    }

    pub(crate) fn page(&mut self, file: PathBuf) -> Result<Arc<ErrorPage>, Problem> {
        self.fingerprints.record(&file);
        let read = |file: &PathBuf| page::read(file).map(Arc::new);
        self.pages.entry(file).or_insert_with_key(read).clone()
    }

    pub(crate) fn signing_secret(&mut self, file: PathBuf) -> Result<SigningSecret, Problem> {
        self.fingerprints.record(&file);
        signing_secret::read(&file)
    }

    pub(crate) fn client_secret(&mut self, file: PathBuf) -> Result<ClientSecret, Problem> {
        self.fingerprints.record(&file);
        client_secret::read(&file)
    }

    pub(crate) fn jwt_keys(
        &mut self,
        file: PathBuf,
        format: KeyFileFormat,
    ) -> Result<Arc<KeyFile>, Problem> {
        self.fingerprints.record(&file);
        let read = |(file, _): &(PathBuf, _)| jwt_keys::read(file, format).map(Arc::new);
        self.jwt_keys.entry((file, format)).or_insert_with_key(read).clone()
    }

    /// Reads the API keys in `file`, or returns `current` if they are unchanged.
    pub(crate) fn api_keys(
        &mut self,
        file: PathBuf,
        current: Option<&Arc<ApiKeyFile>>,
    ) -> Result<Arc<ApiKeyFile>, RejectedKeys> {
        self.fingerprints.record(&file);
        self.api_keys.entry(file).or_insert_with_key(|file| api_keys::read(file, current)).clone()
    }

    pub(crate) fn users(&mut self, file: PathBuf) -> Result<Arc<UserFile>, Vec<Problem>> {
        self.fingerprints.record(&file);
        let read = |file: &PathBuf| user_file::read(file).map(Arc::new);
        self.users.entry(file).or_insert_with_key(read).clone()
    }
}

impl Plan {
    /// Shares each unchanged rule with `previous`. The running rule keeps its specification across a
    /// reload, so it would otherwise be in memory twice.
    pub fn share_unchanged_rules(&mut self, previous: &Plan) {
        // Equal rules can still have different files, which must be watched.
        let files = |rule: &RuleSpec| {
            let mut files = Vec::new();
            read_rule_material(rule, &mut |material| files.extend(material.files()));
            files
        };
        let previous: HashMap<_, _> =
            previous.rules.specs.iter().map(|rule| (&rule.name, rule)).collect();
        for rule in &mut self.rules.specs {
            if let Some(&old) = previous.get(&rule.name)
                && !Arc::ptr_eq(old, rule)
                && **old == **rule
                && files(old) == files(rule)
            {
                *rule = Arc::clone(old);
            }
        }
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
        read_material(self, |material| match material {
            Material::Certificate(current) => current.dated().for_each(&mut add),
            Material::Roots(current) => current.dated().for_each(&mut add),
            Material::Crl(current) => current.dated().for_each(&mut add),
            Material::Pinned(_)
            | Material::Users(_)
            | Material::ApiKeys(_)
            | Material::JwtKeys(_)
            | Material::Overrides(_)
            | Material::Networks(_)
            | Material::SigningSecret(_)
            | Material::ClientSecret(_)
            | Material::Page(_) => {}
        });
        entries
    }

    /// The names of the rules that use each certificate or CA file.
    pub fn rules_by_certificate_file(&self) -> HashMap<PathBuf, BTreeSet<String>> {
        let mut rules: HashMap<PathBuf, BTreeSet<String>> = HashMap::new();
        for rule in &self.rules {
            read_rule_material(rule, &mut |material| {
                let file = match material {
                    Material::Certificate(current) => current.files.cert.clone(),
                    Material::Roots(current) => current.file.clone(),
                    _ => return,
                };
                rules.entry(file).or_default().insert(rule.name.to_string());
            });
            // All names of a rule have the same issuer.
            let issuer = rule.acme_names.first().and_then(|name| self.acme.names.get(name));
            if let Some(ca) = issuer.and_then(|issuer| issuer.ca.as_ref()) {
                rules.entry(ca.file.clone()).or_default().insert(rule.name.to_string());
            }
        }
        rules
    }
}

/// Reads the files of `material` again. If they are invalid, only revocations take effect, and
/// the credentials of an unusable file end at `expiry`.
fn reload(
    material: Material<'_>,
    originals: &Originals<'_>,
    cache: &mut FileCache,
    expiry: FileExpiry,
) -> Result<(), MaterialError> {
    match material {
        Material::Certificate(current) => {
            let CertificateFiles { cert, key, ocsp } = &current.files;
            let ocsp = ocsp.as_deref().map(|file| originals.path(file));
            let (cert, key) = (originals.path(cert), originals.path(key));
            *current = cache.certificate(CertificateFiles { cert, key, ocsp })?;
        }
        Material::Roots(current) | Material::Pinned(current) => {
            *current = cache.roots(originals.path(&current.file), current.purpose())?;
        }
        Material::Crl(current) => {
            *current = cache.crl(originals.path(&current.file), current.max_stale())?
        }
        Material::JwtKeys(current) => {
            let file = originals.path(&current.path);
            reload_jwt_keys(current, &file, cache, expiry)?;
        }
        Material::Overrides(current) => reload_overrides_file(current, originals)?,
        Material::Networks(current) => {
            if let Some(file) = current.file() {
                let list = cache.networks(originals.path(file));
                *current = list.map_err(|mut problems| file_error(problems.swap_remove(0)))?;
            }
        }
        Material::Page(current) => {
            if let Some(file) = current.file() {
                *current = cache.page(originals.path(file)).map_err(file_error)?;
            }
        }
        Material::SigningSecret(current) => {
            if let Some(file) = &current.file.0 {
                *current = cache.signing_secret(originals.path(file)).map_err(file_error)?;
            }
        }
        Material::ClientSecret(current) => {
            if let Some(file) = &current.file.0 {
                *current = cache.client_secret(originals.path(file)).map_err(file_error)?;
            }
        }
        Material::ApiKeys(current) => {
            let file = originals.path(&current.path);
            reload_api_keys(current, &file, cache, expiry)?;
        }
        Material::Users(current) => {
            let file = originals.path(&current.path);
            reload_users(current, &file, cache, expiry)?;
        }
    }
    Ok(())
}

/// Reads the file of `current` again, if it has one.
fn reload_overrides_file(
    current: &mut Arc<OverridePlan>,
    originals: &Originals<'_>,
) -> Result<(), MaterialError> {
    let Some(path) = &current.file else { return Ok(()) };
    let plan = overrides::with_file(current, &originals.path(path))
        .map_err(|mut problems| file_error(problems.swap_remove(0)))?;
    *current = Arc::new(plan);
    Ok(())
}

/// The error for a file that is not a TLS file.
fn file_error(Problem { message, hint }: Problem) -> MaterialError {
    MaterialError { which: FileRole::Users, what: message, remedy: hint }
}
