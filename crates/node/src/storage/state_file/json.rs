//! JSON files in `state_dir` that contain one list.

use std::path::Path;
use std::{fs, io};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidegate_base::common::file;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::state::set_aside;

use super::SaveOutcome;
use crate::storage::registry::{Damage, Item};

const LOG_TARGET: &str = "tidegate::node::state_file::json";

const MAX_FILE_BYTES: u64 = 256 << 20;

/// Reads the list at startup. An unreadable file counts as empty, and is treated as `item` declares.
pub(crate) fn load<T: DeserializeOwned>(dir: &Path, item: &Item) -> Vec<T> {
    let path = item.path(dir);
    file::retry_transient(&path, || read(dir, item)).unwrap_or_else(|error| {
        handle_damage(&path, item.damage, &error);
        Vec::new()
    })
}

/// Reads the list, and leaves an unreadable file in place.
pub(crate) fn read<T: DeserializeOwned>(dir: &Path, item: &Item) -> io::Result<Vec<T>> {
    let text = file::read_text(file::open(&item.path(dir))?, MAX_FILE_BYTES)?;
    Ok(serde_json::from_str(&text)?)
}

pub(crate) fn save<T: Serialize>(dir: &Path, item: &Item, list: &[T]) -> io::Result<()> {
    let path = item.path(dir);
    super::create_dir(path.parent().unwrap_or(dir))?;
    whole_file::replace(&path, &serde_json::to_vec(list)?, Access::PRIVATE)
}

/// Saves the list, or removes its file if the list is empty.
pub(crate) fn save_or_remove<T: Serialize>(
    dir: &Path,
    item: &Item,
    list: &[T],
) -> io::Result<SaveOutcome> {
    if !list.is_empty() {
        return save(dir, item, list).map(|()| SaveOutcome::Written);
    }
    if item.path(dir).exists() {
        fs::remove_file(item.path(dir))?;
    }
    Ok(SaveOutcome::NothingToSave)
}

fn handle_damage(path: &Path, damage: Damage, error: &io::Error) {
    // In an upgrade, the running process may have created the file since the attempt to read it.
    if error.kind() == io::ErrorKind::NotFound || !path.exists() {
        return;
    }
    let outcome = (damage == Damage::SetAside).then(|| set_aside(path));
    tracing::warn!(target: LOG_TARGET, file = %path.display(), %error, outcome, "ignoring an unreadable state file");
}
