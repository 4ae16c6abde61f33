//! The requests and responses of `tidegate backup`.

use serde::{Deserialize, Serialize};

/// The progress of a backup. The API never returns the archive itself.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BackupProgress {
    /// Identifies the backup in further requests.
    pub id: String,
    /// The directory on the node that contains the archive, or null until it is written.
    pub state_dir: Option<String>,
}

/// The query of a request about a backup.
pub struct BackupQuery {
    /// The backup that the request refers to. Without an ID, the request starts a backup.
    pub id: Option<String>,
    /// Whether the client has stored the archive.
    pub is_stored: bool,
}
