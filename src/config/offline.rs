//! Loads a configuration on a host that lacks its secrets, such as a CI runner. Missing keys and
//! credentials are replaced with random ones, so the plan must never serve traffic.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use base64ct::{Base64UrlUnpadded, Encoding as _};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use super::error::{ConfigErrors, file_error};
use super::file::Yaml;
use super::load::{Draft, base_dir, display_name, open_argument, process_env, read_texts};
use super::plan::Plan;
use super::schema::Kind;
use super::schema::walk::for_each_text;
use super::source::{FileCopies, is_secret_variable};
use super::validate::resolve;
use super::written::PlanSource;
use crate::base::file::open;
use crate::base::redact::redact_path;
use crate::cluster::transport::keyring::{Key, KeyId, Keyring};

/// A configuration that was loaded only to be inspected.
pub struct OfflinePlan {
    pub(crate) plan: Plan,
    /// The variables and files that were substituted.
    pub(crate) missing: BTreeSet<String>,
    /// Whether a rule's certificate or JWT key is among them.
    pub(crate) has_substitute_keys: bool,
}

impl OfflinePlan {
    /// Loads the configuration at `path`.
    ///
    /// # Errors
    /// The configuration has errors other than missing secrets.
    pub fn load(path: &Path) -> Result<OfflinePlan, ConfigErrors> {
        let (name, dir, texts) =
            (display_name(path), base_dir(path), read_texts(path, open_argument)?);
        let unset = RefCell::new(BTreeMap::new());
        let (source, draft) = Draft::record(texts.clone(), &name, &|variable| {
            process_env(variable).or_else(|| {
                let reference = format!("${{{variable}}}");
                let lacks_default = || texts.iter().any(|(_, text)| text.contains(&reference));
                (is_secret_variable(variable) && lacks_default()).then(|| {
                    unset.borrow_mut().entry(reference).or_insert_with(random_text).clone().into()
                })
            })
        });
        let (draft, mut files) = (draft?, SubstituteFiles::default());
        files.replace_unreadable(&draft.written, dir).map_err(|error| {
            let message = format!("cannot create substitutes for missing files: {error}");
            ConfigErrors::new(
                &name,
                vec![file_error(message, "set TMPDIR to a writable directory")],
            )
        })?;
        let loaded = draft.into_loaded(&name, dir, &files.copies, None)?;
        let written = PlanSource::new(source, &name, dir, loaded.fingerprints);
        Ok(OfflinePlan {
            plan: Plan { written, ..loaded.plan },
            missing: unset.into_inner().into_keys().chain(files.missing.drain(..)).collect(),
            has_substitute_keys: files.has_rule_keys,
        })
    }
}

/// Files in a private temporary directory, which is removed on drop.
#[derive(Default)]
struct SubstituteFiles {
    dir: Option<PathBuf>,
    copies: FileCopies,
    missing: Vec<String>,
    has_rule_keys: bool,
}

impl SubstituteFiles {
    fn replace_unreadable(&mut self, file: &Yaml, base: &Path) -> io::Result<()> {
        let mut paths = BTreeMap::new();
        for_each_text(file, |value| {
            if let (Kind::Path, Some(key)) = (value.kind, value.keys.last()) {
                paths.insert(value.field.to_owned(), (*key, resolve(base, Path::new(value.text))));
            }
        });
        for (field, (key, path)) in &paths {
            if open(path).is_ok() {
                continue;
            }
            let Some(substitute) = self.create(key)? else { continue };
            self.missing.push(redact_path(path));
            self.has_rule_keys |= field.starts_with("rules")
                && matches!(*key, "cert" | "key" | "secret_file" | "jwks_file");
            // A certificate and its key must belong together.
            if let Some(section) = field.strip_suffix(".cert").or(field.strip_suffix(".key")) {
                let pair = ["cert", "key"].map(|key| paths.get(&format!("{section}.{key}")));
                for (_, path) in pair.into_iter().flatten() {
                    self.copies.insert(path.clone(), substitute.clone());
                }
            }
            self.copies.entry(path.clone()).or_insert(substitute);
        }
        Ok(())
    }

    /// Returns the substitute for the files under the configuration `key`, if they can have one.
    fn create(&mut self, key: &str) -> io::Result<Option<PathBuf>> {
        let (name, generate): (_, fn() -> Result<String, rcgen::Error>) = match key {
            "cert" | "key" => ("pair", || self_signed(IsCa::NoCa)),
            "ca" | "client_ca" | "pinned_cert" => {
                ("ca", || self_signed(IsCa::Ca(BasicConstraints::Unconstrained)))
            }
            "token_file" | "secret_file" => ("token", || Ok(random_text())),
            "keys_file" => ("keys", || {
                Ok(Keyring::new(rand::random(), Key::new(KeyId::MIN, rand::random())).to_text())
            }),
            "jwks_file" => ("jwks", key_set),
            "basic" | "overrides_file" => ("empty", || Ok("# No entries\n".to_owned())),
            _ => return Ok(None),
        };
        let dir = match self.dir.take() {
            Some(dir) => dir,
            None => {
                let dir = std::env::temp_dir().join(format!("tidegate-{}", random_text()));
                DirBuilder::new().mode(0o700).create(&dir).map(|()| dir)?
            }
        };
        let file = self.dir.insert(dir).join(name);
        if !file.exists() {
            fs::write(&file, generate().map_err(io::Error::other)?)?;
        }
        Ok(Some(file))
    }
}

impl Drop for SubstituteFiles {
    fn drop(&mut self) {
        if let Some(dir) = &self.dir {
            let _ = fs::remove_dir_all(dir);
        }
    }
}

/// 64 hex digits, which are also valid Base64.
fn random_text() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

/// A certificate in PEM, followed by its key unless it is a CA.
fn self_signed(is_ca: IsCa) -> Result<String, rcgen::Error> {
    let key = KeyPair::generate()?;
    let key_pem = if is_ca == IsCa::NoCa { key.serialize_pem() } else { String::new() };
    let mut params = CertificateParams::new(["substitute.invalid".to_owned()])?;
    params.is_ca = is_ca;
    Ok(params.self_signed(&key)?.pem() + &key_pem)
}

fn key_set() -> Result<String, rcgen::Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
    let x = Base64UrlUnpadded::encode_string(key.public_key_raw());
    Ok(serde_json::json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": x }] }).to_string())
}
