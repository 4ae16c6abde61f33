//! Adds the queue settings that other settings imply. The digest, `config show` and inheritance
//! then treat them as if they were written.

use crate::file::{Mapping, Yaml};

const QUEUE_SIZE: u32 = 1000;
const AUTO_QUEUE_TIMEOUT: &str = "2s";

/// Completes the `backend_queue` of an upstream, rule or route.
pub(super) fn complete_backend_queue(section: &mut Mapping) {
    let is_auto =
        section.get("backend_connection_limit").is_some_and(|limit| limit["limit"] == "auto");
    let is_fair = section.get("backend_queue").is_some_and(|queue| queue["order"] == "fair");
    if !is_auto && !is_fair {
        return;
    }
    let queue = section.entry("backend_queue".into()).or_insert_with(|| Mapping::new().into());
    let Yaml::Mapping(queue) = queue else { return };
    let size = queue.entry("size".into()).or_insert_with(|| QUEUE_SIZE.into());
    if is_auto && size.as_u64() != Some(0) {
        queue.entry("timeout".into()).or_insert_with(|| AUTO_QUEUE_TIMEOUT.into());
        queue.entry("order".into()).or_insert_with(|| "fair".into());
    }
}
