//! Tracks when each of this node's problems started. The sources report only their current state,
//! so they are polled.

use crate::admin::overview::Fault;
use crate::base::text::first_fault;

/// Points to the full list of errors, in messages that may be read on another node.
pub(super) const LIST_ERRORS_HINT: &str = "run `tidegate status` on that node to list them";

/// Start times of problems and of the running configuration, in Unix seconds.
#[derive(Debug, Default)]
pub(super) struct ProblemTimes {
    /// Indexed like the causes passed to `faults`.
    faults: Vec<Option<f64>>,
    /// The running configuration's digest and start time.
    config: Option<(String, f64)>,
}

/// A possible problem: its description, the current error if any, and its runbook section.
pub(super) type Cause = (&'static str, Option<String>, &'static str);

impl ProblemTimes {
    /// Returns the active problems. `causes` must have the same entries and order on every call.
    pub(super) fn faults(&mut self, causes: Vec<Cause>, now: f64) -> Vec<Fault> {
        self.faults.resize(causes.len(), None);
        let fault = |((what, why, help), since): (Cause, &mut Option<f64>)| {
            *since = since.or(Some(now)).filter(|_| why.is_some());
            let text = format!("{what}: {}", first_fault(&why?, LIST_ERRORS_HINT));
            Some(Fault { text, help: help.to_owned(), since: *since })
        };
        causes.into_iter().zip(&mut self.faults).filter_map(fault).collect()
    }

    /// Returns when the configuration with this digest became active.
    pub(super) fn config_since(&mut self, digest: &str, now: f64) -> f64 {
        let same = self.config.take().filter(|(known, _)| known == digest);
        self.config.insert(same.unwrap_or_else(|| (digest.to_owned(), now))).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_keeps_its_start_time_until_it_clears() {
        let mut times = ProblemTimes::default();
        let mut look = |file: Option<&str>, keys: Option<&str>, now| {
            let causes = vec![
                ("file", file.map(str::to_owned), "a"),
                ("keys", keys.map(str::to_owned), "b"),
            ];
            let faults = times.faults(causes, now).into_iter();
            faults.map(|fault| (fault.text, fault.since.unwrap())).collect::<Vec<_>>()
        };
        assert_eq!(look(None, None, 1.0), []);
        assert_eq!(look(None, Some("old"), 2.0), [("keys: old".to_owned(), 2.0)]);
        let both = [("file: no".to_owned(), 3.0), ("keys: other".to_owned(), 2.0)];
        assert_eq!(look(Some("no"), Some("other"), 3.0), both);
        assert_eq!(look(None, None, 4.0), []);
        let [(several, _)] = &look(None, Some("a\nb"), 4.5)[..] else { panic!("one cause") };
        assert_eq!(
            several,
            "keys: 2 errors (run `tidegate status` on that node to list them), the first: a"
        );
        assert_eq!(look(None, None, 4.8), []);
        assert_eq!(look(Some("no"), None, 5.0), [("file: no".to_owned(), 5.0)]);
    }

    #[test]
    fn configuration_start_time_changes_with_the_digest() {
        let mut times = ProblemTimes::default();
        let since = [("a", 1.0), ("a", 2.0), ("b", 3.0), ("b", 4.0), ("a", 5.0)]
            .map(|(digest, now)| times.config_since(digest, now));
        assert_eq!(since, [1.0, 1.0, 3.0, 3.0, 5.0]);
    }
}
