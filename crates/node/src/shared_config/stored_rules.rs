//! Reads the rules that a node runs, from outside its process.

use std::borrow::Cow;
use std::sync::Arc;

use tidegate_config::Plan;
use tidegate_config::bundle::{Bundle, Extraction};

use super::state::{file_dir, revision_store};

/// Returns `plan` with the rules of the committed revision in its `state_dir`, or unchanged if it
/// has none. Returns `None` if the revision is unreadable. It writes nothing.
pub fn with_stored_rules(plan: &Plan) -> Option<Cow<'_, Plan>> {
    let Some(cluster) = plan.cluster.as_ref().filter(|cluster| cluster.shared_config) else {
        return Some(Cow::Borrowed(plan));
    };
    let store = revision_store(cluster.state_dir.as_deref()?);
    let Some((_, payload)) = store.load().ok()? else { return Some(Cow::Borrowed(plan)) };
    let files = file_dir(&store, &cluster.keys.as_ref()?.keyring);
    let rules = files.extract(Bundle::parse(&payload).ok()?, Extraction::ReadOnly).ok()?;
    Some(Cow::Owned(plan.with_shared_rules(&Arc::new(rules)).ok()?.0))
}
