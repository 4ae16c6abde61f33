//! Tracks when each of this node's problems started. The sources report only their current state,
//! so they are polled.

use std::collections::HashMap;

use tidegate_admin::api_types::{AcmeProblemKind, AcmeStatus, ProblemKind, StatusProblem};
use tidegate_admin::overview::summary::OVERLOAD_HELP;
use tidegate_base::common::text::first_fault;
use tidegate_base::common::time;

use super::overload::Overload;

/// Points to the full list of errors, in messages that may be read on another node.
pub(crate) const LIST_ERRORS_HINT: &str = "run `tidegate status` on that node to list them";

/// Start times of problems and of the running configuration, in Unix seconds.
#[derive(Debug, Default)]
pub(crate) struct ProblemTimes {
    /// Indexed like the causes passed to `update`.
    start_times: Vec<Option<f64>>,
    /// The current ACME problems.
    acme: Vec<(AcmeProblemKind, u64)>,
    /// The current overloads, by description.
    overloads: HashMap<String, u64>,
    /// The running configuration's digest and start time.
    config: Option<(String, f64)>,
}

/// A possible problem: its kind and description, the current error if any, and its runbook section.
pub(crate) type ProblemCause = (ProblemKind, &'static str, Option<String>, &'static str);

impl ProblemTimes {
    /// Records start times and returns the active problems. `causes` must have the same entries and
    /// order on every call.
    pub(crate) fn update(&mut self, causes: Vec<ProblemCause>, now: f64) -> Vec<StatusProblem> {
        self.start_times.resize(causes.len(), None);
        let mut problems = Vec::new();
        for (cause, start_time) in causes.into_iter().zip(&mut self.start_times) {
            let (kind, description, error, help) = cause;
            let Some(error) = error else {
                *start_time = None;
                continue;
            };
            let start_s = *start_time.get_or_insert(now);
            problems.push(StatusProblem {
                kind,
                text: format!("{description}: {}", first_fault(&error, LIST_ERRORS_HINT)),
                help: help.to_owned(),
                since: Some(time::rfc3339((start_s * 1000.0) as u64)),
            });
        }
        problems
    }

    /// Like `update`, for the ACME problems. They are polled less often, because finding them visits
    /// every name. Problems of the same kind share a start time.
    pub(crate) fn update_acme(
        &mut self,
        acme: Option<&AcmeStatus>,
        now: u64,
    ) -> Vec<StatusProblem> {
        let previous = std::mem::take(&mut self.acme);
        let mut problems = Vec::new();
        for problem in acme.into_iter().flat_map(|acme| &acme.problems) {
            let known = previous.iter().find(|(kind, _)| *kind == problem.kind);
            let since = known.map_or(now, |(_, since)| *since);
            self.acme.push((problem.kind, since));
            problems.push(StatusProblem {
                kind: ProblemKind::Acme,
                text: problem.text.clone(),
                help: problem.kind.runbook_heading().to_owned(),
                since: Some(time::rfc3339(since * 1000)),
            });
        }
        problems
    }

    /// Like `update`, for the overloaded pools.
    pub(super) fn update_overloads(
        &mut self,
        overloads: Vec<Overload>,
        now: u64,
    ) -> Vec<StatusProblem> {
        let previous = std::mem::take(&mut self.overloads);
        let mut problems = Vec::new();
        for Overload { description, details } in overloads {
            let since = previous.get(&description).copied().unwrap_or(now);
            problems.push(StatusProblem {
                kind: ProblemKind::Overload,
                text: format!("{description}: {details}"),
                help: OVERLOAD_HELP.to_owned(),
                since: Some(time::rfc3339(since * 1000)),
            });
            self.overloads.insert(description, since);
        }
        problems
    }

    /// Returns when the configuration with this digest became active.
    pub(super) fn config_since(&mut self, digest: &str, now: f64) -> f64 {
        let unchanged = self.config.take().filter(|(current, _)| current == digest);
        self.config.insert(unchanged.unwrap_or_else(|| (digest.to_owned(), now))).1
    }
}

#[cfg(test)]
mod tests {
    use tidegate_admin::api::certificates::acme_status;
    use tidegate_admin::api::certificates::fixtures::{describe, failing, issued, placeholder};

    use super::*;

    #[test]
    fn problem_keeps_its_start_time_until_it_clears() {
        let mut times = ProblemTimes::default();
        let mut poll = |file: Option<&str>, keys: Option<&str>, now| {
            let causes = vec![
                (ProblemKind::Config, "file", file.map(str::to_owned), "a"),
                (ProblemKind::Keys, "keys", keys.map(str::to_owned), "b"),
            ];
            let problems = times.update(causes, now).into_iter();
            let seconds = |since: String| time::of_rfc3339(&since).unwrap() as f64 / 1000.0;
            problems
                .map(|problem| (problem.text, seconds(problem.since.unwrap())))
                .collect::<Vec<_>>()
        };
        assert_eq!(poll(None, None, 1.0), []);
        assert_eq!(poll(None, Some("old"), 2.0), [("keys: old".to_owned(), 2.0)]);
        let both = [("file: no".to_owned(), 3.0), ("keys: other".to_owned(), 2.0)];
        assert_eq!(poll(Some("no"), Some("other"), 3.0), both);
        assert_eq!(poll(None, None, 4.0), []);
        let [(summary, _)] = &poll(None, Some("a\nb"), 4.5)[..] else { panic!("one cause") };
        assert_eq!(
            summary,
            "keys: 2 errors (run `tidegate status` on that node to list them), the first: a"
        );
        assert_eq!(poll(None, None, 4.8), []);
        assert_eq!(poll(Some("no"), None, 5.0), [("file: no".to_owned(), 5.0)]);
    }

    #[test]
    fn acme_problem_keeps_its_start_time_until_it_clears() {
        let mut times = ProblemTimes::default();
        let mut poll = |status, now| -> Vec<String> {
            let acme = acme_status(&describe(vec![status], 0));
            let problems = times.update_acme(acme.as_ref(), now);
            problems.into_iter().filter_map(|problem| problem.since).collect()
        };
        assert_eq!(poll(placeholder("a.test"), 1), [time::rfc3339(1000)]);
        assert_eq!(poll(failing(placeholder("a.test"), "no"), 2), [1000, 2000].map(time::rfc3339));
        assert!(poll(issued("a.test"), 3).is_empty());
        assert_eq!(poll(placeholder("a.test"), 4), [time::rfc3339(4000)]);
    }

    #[test]
    fn overload_keeps_its_start_time_while_its_symptoms_change() {
        let mut times = ProblemTimes::default();
        let mut poll = |description: &str, details: &str, now| {
            let overload = Overload { description: description.into(), details: details.into() };
            times.update_overloads(vec![overload], now).remove(0).since.unwrap()
        };
        let since = [
            poll("web", "limit", 1),
            poll("web", "queue", 2),
            poll("api", "queue", 3),
            poll("web", "queue", 4),
        ];
        assert_eq!(since, [1000, 1000, 3000, 4000].map(time::rfc3339));
    }

    #[test]
    fn configuration_start_time_changes_with_the_digest() {
        let mut times = ProblemTimes::default();
        let since = [("a", 1.0), ("a", 2.0), ("b", 3.0), ("b", 4.0), ("a", 5.0)]
            .map(|(digest, now)| times.config_since(digest, now));
        assert_eq!(since, [1.0, 1.0, 3.0, 3.0, 5.0]);
    }
}
