//! The unit that `tidegate apply` sends: the text of the shared keys, the values of its variables,
//! and the files that it references.
//!
//! ```text
//! operator's host:  rules.yaml ── Bundle::build ──▶ JSON
//! each node:        JSON ── Bundle::parse ── extract ──▶ SharedRules ── Plan::with_shared_rules
//! ```

mod build;
mod compose;
mod export;
mod extract;
mod rollback;
mod secret_variables;
mod setting_lines;
pub(crate) mod shared_rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use base64ct::{Base64, Encoding as _};
pub use export::EXPORT_MANIFEST;
pub use extract::{Extraction, FileDir};
pub use rollback::{KeptFiles, Rollback, RollbackError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
pub use setting_lines::{SettingLines, WrittenRules};
use tidegate_cluster::replication::message::MAX_PAYLOAD_BYTES;

use crate::syntax::documents::FileTexts;
use crate::syntax::yaml;

/// The ALPN name under which nodes replicate bundles.
pub const REPLICATION_PROTOCOL: &[u8] = b"tidegate-config/1";

/// The format version. Bundles with a higher version are rejected.
const FORMAT_VERSION: u32 = 1;
/// Maximum number of referenced files.
const MAX_FILES: usize = 20_000;

/// A self-contained set of rules. It contains secrets, and therefore does not implement `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    version: u32,
    /// The name of the file or directory, for messages.
    name: String,
    texts: FileTexts,
    #[serde(default)]
    variables: BTreeMap<String, String>,
    /// The contents of each referenced file, by its path as the rules spell it.
    #[serde(default)]
    files: BTreeMap<String, Contents>,
}

/// A bundle that cannot be used. The messages never quote the bundle.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BundleError {
    /// The JSON is malformed, or a field is missing or has the wrong type.
    #[error("the bundle is malformed at line {0}, column {1}; create it with `tidegate apply`")]
    Malformed(usize, usize),
    /// The format is unknown.
    #[error(
        "the bundle has format version {0}, which this version does not support; upgrade the node"
    )]
    UnknownVersion(u32),
    /// The encoded bundle exceeds the limit.
    #[error(
        "the bundle is larger than {} MiB; reference fewer or smaller files",
        MAX_PAYLOAD_BYTES >> 20
    )]
    TooLarge,
    /// The configuration text exceeds the limit.
    #[error("the configuration text is larger than 16 MiB; reduce its size")]
    TextTooLarge,
    /// There are too many files.
    #[error("the bundle has more than {MAX_FILES} files; reference fewer files")]
    TooManyFiles,
}

impl Bundle {
    /// Parses an encoded bundle.
    ///
    /// # Errors
    ///
    /// The bundle is malformed or exceeds a limit.
    pub fn parse(bytes: &[u8]) -> Result<Bundle, BundleError> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        if bytes.len() > MAX_PAYLOAD_BYTES {
            return Err(BundleError::TooLarge);
        }
        let malformed =
            |error: serde_json::Error| BundleError::Malformed(error.line(), error.column());
        // Read the version first, so that a newer format is not reported as malformed.
        let Header { version } = serde_json::from_slice(bytes).map_err(malformed)?;
        if version > FORMAT_VERSION {
            return Err(BundleError::UnknownVersion(version));
        }
        let bundle: Bundle = serde_json::from_slice(bytes).map_err(malformed)?;
        bundle.check_limits().map(|()| bundle)
    }

    /// Encodes the bundle. Equal bundles have equal encodings.
    ///
    /// # Errors
    ///
    /// The bundle exceeds a limit.
    pub fn encode(&self) -> Result<Vec<u8>, BundleError> {
        self.check_limits()?;
        // All keys are strings, so serialization cannot fail.
        let bytes = serde_json::to_vec(self).unwrap_or_default();
        if bytes.len() > MAX_PAYLOAD_BYTES { Err(BundleError::TooLarge) } else { Ok(bytes) }
    }

    /// The referenced files, by their path in the rules without a leading `./`.
    pub fn files(&self) -> BTreeMap<&Path, &[u8]> {
        self.files.iter().map(|(path, contents)| (plain_path(path), &*contents.0)).collect()
    }

    fn check_limits(&self) -> Result<(), BundleError> {
        if self.files.len() > MAX_FILES {
            return Err(BundleError::TooManyFiles);
        }
        let text_bytes: usize = self.texts.iter().map(|(_, text)| text.len()).sum();
        if text_bytes as u64 > yaml::MAX_BYTES { Err(BundleError::TextTooLarge) } else { Ok(()) }
    }
}

fn plain_path(path: &str) -> &Path {
    Path::new(path).strip_prefix(".").unwrap_or(Path::new(path))
}

/// The bytes of a file, encoded as base64.
#[derive(Clone, PartialEq, Eq)]
struct Contents(Vec<u8>);

impl Serialize for Contents {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&Base64::encode_string(&self.0))
    }
}

impl<'de> Deserialize<'de> for Contents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Base64::decode_vec(&text).map(Contents).map_err(serde::de::Error::custom)
    }
}
