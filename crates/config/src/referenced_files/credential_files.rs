//! The keys files and htpasswd files of a plan, which applies and nodes compare.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidegate_base::auth::Users;
use tidegate_base::auth::api_keys::{ApiKeys, ListedCredential};
use tidegate_base::common::RuleName;
use tidegate_base::common::file::FileExpiry;
use tidegate_base::common::text::decode;
use tidegate_proxy::plan::auth_plan::UserFile;
use tidegate_proxy::plan::jwt_plan::ApiKeyFile;

use super::material::{Material, read_rule_material};
use crate::plan::Plan;

/// A loaded file of credentials.
#[derive(Clone)]
pub enum CredentialFile {
    /// A file of API keys.
    Keys(Arc<ApiKeyFile>),
    /// An htpasswd file.
    Users(Arc<UserFile>),
}

impl CredentialFile {
    /// The path from which the file was read.
    pub fn path(&self) -> &Path {
        match self {
            Self::Keys(file) => &file.path,
            Self::Users(file) => &file.path,
        }
    }

    /// The API keys, or `None` for an htpasswd file.
    pub fn keys(&self) -> Option<&ApiKeys> {
        match self {
            Self::Keys(file) => Some(&*file.keys),
            Self::Users(_) => None,
        }
    }

    /// Lists the keys or users.
    pub fn listed(&self) -> Box<dyn Iterator<Item = ListedCredential<'_>> + '_> {
        match self {
            Self::Keys(file) => Box::new(file.keys.listed()),
            Self::Users(file) => Box::new(file.users.listed()),
        }
    }

    /// Parses `bytes` as another version of this file. Returns `None` if they are invalid.
    pub fn parse_version(&self, bytes: &[u8]) -> Option<CredentialFile> {
        let (path, expiry) = (PathBuf::from(self.path()), FileExpiry::NEVER);
        Some(match self {
            Self::Keys(_) => {
                let keys = ApiKeys::read(bytes, bytes.len() as u64).ok()?.ok()?;
                Self::Keys(Arc::new(ApiKeyFile { path, keys: Arc::new(keys), expiry }))
            }
            Self::Users(_) => {
                let users = Users::parse(&decode(bytes).ok()?).ok()?;
                Self::Users(Arc::new(UserFile { path, users, expiry }))
            }
        })
    }
}

impl Plan {
    /// Each keys file and htpasswd file with the first rule that uses it, in the order of the rules.
    pub fn credential_files(&self) -> Vec<(RuleName, CredentialFile)> {
        let (mut files, mut seen) = (Vec::new(), HashSet::new());
        for rule in &self.rules {
            let mut options = rule.http.iter().flat_map(|http| http.all_options());
            if options.all(|options| options.auth.is_none()) {
                continue;
            }
            read_rule_material(rule, &mut |material| {
                let file = match material {
                    Material::ApiKeys(file) => CredentialFile::Keys(Arc::clone(file)),
                    Material::Users(file) => CredentialFile::Users(Arc::clone(file)),
                    _ => return,
                };
                if seen.insert(file.path().to_owned()) {
                    files.push((rule.name.clone(), file));
                }
            });
        }
        files
    }
}
