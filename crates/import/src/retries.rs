//! The `retries` section, which both front ends write.

use serde_json::{Value, json};

use crate::{values, yaml};

/// tidegate's maximum for `retries.attempts`.
const MAX_ATTEMPTS: usize = 10;

/// The failures after which the original proxy sends a request again.
#[derive(Default)]
pub(crate) struct Retries {
    /// The number of attempts, including the first.
    pub(crate) attempts: usize,
    pub(crate) on_closed_connection: bool,
    /// The time after which a silent backend is given up for another one.
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) statuses: Vec<u16>,
    pub(crate) for_all_methods: bool,
}

impl Retries {
    pub(crate) fn to_yaml(&self) -> Value {
        if self.attempts <= 1 {
            return json!({ "attempts": 1 });
        }
        let mut retries = json!({ "attempts": self.attempts.min(MAX_ATTEMPTS), "on": ["connect"] });
        if self.on_closed_connection {
            yaml::push(&mut retries["on"], "refused");
        }
        for &status in &self.statuses {
            yaml::push(&mut retries["on"], status);
        }
        // This timeout must expire before `first_byte_timeout`, which ends the request.
        if let Some(timeout @ 2..) = self.timeout_ms {
            retries["per_try_timeout"] = values::from_milliseconds(timeout - 1);
        }
        if self.for_all_methods {
            retries["methods"] = "all".into();
        }
        retries
    }
}
