//! Rejects an edit after which an existing exception for public requests hides a further protection.
//!
//! One file cannot show whether such an exception is intended. `tidegate import` writes them, and 0.8.0
//! accepts them. An edit shows that the exception is older than the protection.

use std::collections::BTreeMap;

use crate::plan::Plan;

/// The exceptions of a plan, by the names of their rule and route, and by their key.
pub(crate) type PublicExceptions = BTreeMap<(String, String, &'static str), Lifted>;

/// The protections that one exception lifts, although its route does not name their requests.
#[derive(Default)]
pub(crate) struct Lifted {
    pub(crate) count: usize,
    /// Names the first few protections.
    pub(crate) description: String,
}

impl Plan {
    /// Checks that no exception of the `running` plan lifts more protections in this plan.
    ///
    /// # Errors
    ///
    /// The message names the exception, the protections and the fix.
    pub fn check_exceptions(&self, running: &Plan) -> Result<(), String> {
        for (id @ (rule, route, key), lifted) in &*self.written.public_exceptions {
            let earlier = running.written.public_exceptions.get(id);
            if earlier.is_some_and(|earlier| earlier.count < lifted.count) {
                return Err(format!(
                    "rule {rule}: the `{key}` of route {route} admits everyone, and after this edit it \
                     would lift a further protection (it would lift {}); add a route that has the \
                     conditions of both routes, and either the protection or the exception",
                    lifted.description
                ));
            }
        }
        Ok(())
    }
}
