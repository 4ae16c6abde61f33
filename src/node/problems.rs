//! Since when what is wrong at this node is wrong: the causes know only what is so now, so they are
//! looked at again and again.

use crate::admin::overview::Fault;
use crate::base::text::first_fault;

/// Where those stand that a text about the first one leaves out; such texts are read at every node.
pub(super) const ALL_FAULTS: &str = "run `tidegate status` on that node to list them";

/// Moments of faults and of the configuration, seconds since 1970.
#[derive(Debug, Default)]
pub(super) struct FaultTimes {
    /// In the order in which the causes are given.
    faults: Vec<Option<f64>>,
    /// The digest that runs.
    config: Option<(String, f64)>,
}

/// What is wrong, why if it is, and where the runbook tells of it.
pub(super) type Cause = (&'static str, Option<String>, &'static str);

impl FaultTimes {
    /// The faults among `causes`, which are always the same ones.
    pub(super) fn faults(&mut self, causes: Vec<Cause>, now: f64) -> Vec<Fault> {
        self.faults.resize(causes.len(), None);
        let fault = |((what, why, help), since): (Cause, &mut Option<f64>)| {
            *since = since.or(Some(now)).filter(|_| why.is_some());
            let text = format!("{what}: {}", first_fault(&why?, ALL_FAULTS));
            Some(Fault { text, help: help.to_owned(), since: *since })
        };
        causes.into_iter().zip(&mut self.faults).filter_map(fault).collect()
    }

    /// Since when the configuration with this digest runs.
    pub(super) fn config_since(&mut self, digest: &str, now: f64) -> f64 {
        let same = self.config.take().filter(|(known, _)| known == digest);
        self.config.insert(same.unwrap_or_else(|| (digest.to_owned(), now))).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_as_old_as_its_first_sight_and_new_when_it_comes_back() {
        let mut times = FaultTimes::default();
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
        assert_eq!(several, "keys: 2 faults (run `tidegate status` on that node to list them), the first: a");
        assert_eq!(look(None, None, 4.8), []);
        assert_eq!(look(Some("no"), None, 5.0), [("file: no".to_owned(), 5.0)]);
    }

    #[test]
    fn a_configuration_is_as_old_as_its_digest() {
        let mut times = FaultTimes::default();
        let since = [("a", 1.0), ("a", 2.0), ("b", 3.0), ("b", 4.0), ("a", 5.0)]
            .map(|(digest, now)| times.config_since(digest, now));
        assert_eq!(since, [1.0, 1.0, 3.0, 3.0, 5.0]);
    }
}
