//! The response to `tidegate backup`.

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
