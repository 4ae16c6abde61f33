//! Decides when a name that a file or `domains` has covered becomes an on-demand name. It does no
//! I/O and reads no clock.

use std::collections::HashMap;

use tidegate_net::tls::plan::wildcard_for;

use super::gate::is_orderable;
use crate::record::HOUR_MS;
use crate::schedule::Validity;

/// A name whose certificate expired this long ago is left to its next visitor.
const MAX_EXPIRED_MS: u64 = 30 * 24 * HOUR_MS;
/// The bounds of the delay before a name is considered again.
const MIN_DELAY_MS: u64 = 10_000;
const MAX_DELAY_MS: u64 = HOUR_MS;

/// The names whose certificates nothing else renews.
#[derive(Debug, Default)]
pub struct Takeovers {
    /// The last certificate to expire for each name and wildcard in the files.
    files: HashMap<String, Validity>,
    candidates: HashMap<String, Candidate>,
}

#[derive(Debug)]
struct Candidate {
    validity: Validity,
    /// Whether the takeover keeps the certificate, and therefore needs no order.
    is_reusable: bool,
    retry_at_ms: u64,
    delay_ms: u64,
}

impl Takeovers {
    /// Replaces the names of the certificate files. A name that loses its file is due immediately.
    pub fn set_files(&mut self, names: impl IntoIterator<Item = (String, Validity)>, now_ms: u64) {
        let mut files = HashMap::new();
        for (name, validity) in names {
            let known = files.entry(name).or_insert(validity);
            *known = later(*known, validity);
        }
        for (name, validity) in std::mem::take(&mut self.files) {
            let end_ms = validity.not_after_ms.min(now_ms);
            self.add(&name, Validity { not_before_ms: end_ms, not_after_ms: end_ms });
        }
        for (name, validity) in &files {
            self.add(name, *validity);
        }
        self.files = files;
    }

    /// Adds a name whose certificate has `validity`. Wildcards and addresses are ignored.
    pub fn add(&mut self, name: &str, validity: Validity) {
        if is_orderable(name) {
            let candidate =
                Candidate { validity, is_reusable: false, retry_at_ms: 0, delay_ms: MIN_DELAY_MS };
            let known = self.candidates.entry(name.to_owned()).or_insert(candidate);
            known.validity = validity;
        }
    }

    /// Adds a name with a certificate from the CA of the on-demand names. Unless a file covers the
    /// name, it is due immediately, because new nodes receive only managed certificates.
    pub fn add_reusable(&mut self, name: &str, validity: Validity) {
        self.add(name, validity);
        if let Some(candidate) = self.candidates.get_mut(name) {
            candidate.is_reusable = true;
        }
    }

    /// Whether no name can become due.
    pub fn is_empty(&self) -> bool {
        self.candidates.is_empty()
    }

    /// Returns up to `max` due names with their expiry, most urgent first. A name is returned again
    /// after a growing delay, until `is_managed` accepts it.
    pub fn take_due(
        &mut self,
        max: usize,
        is_managed: impl Fn(&str) -> bool,
        now_ms: u64,
    ) -> Vec<(u64, String)> {
        let mut due = Vec::new();
        self.candidates.retain(|name, candidate| {
            let is_early =
                !candidate.is_reusable && now_ms < candidate.validity.default_renewal_ms();
            if is_early || now_ms < candidate.retry_at_ms {
                return true;
            }
            let files = [self.files.get(name), self.files.get(&wildcard_for(name))];
            let validity = files.into_iter().flatten().copied().fold(candidate.validity, later);
            if is_managed(name) || now_ms.saturating_sub(validity.not_after_ms) > MAX_EXPIRED_MS {
                return false;
            }
            let has_file = files.iter().any(Option::is_some);
            if (candidate.is_reusable && !has_file) || validity.default_renewal_ms() <= now_ms {
                due.push((validity.not_after_ms, name.clone()));
            }
            true
        });
        // Denied names must not hold back those that have not had their turn.
        due.sort_by_cached_key(|(expiry_ms, name)| (self.candidates[name].delay_ms, *expiry_ms));
        due.truncate(max);
        for (_, name) in &due {
            let Some(candidate) = self.candidates.get_mut(name) else { continue };
            candidate.retry_at_ms = now_ms + candidate.delay_ms;
            candidate.delay_ms = (candidate.delay_ms * 2).min(MAX_DELAY_MS);
        }
        due
    }
}

fn later(first: Validity, second: Validity) -> Validity {
    if second.not_after_ms > first.not_after_ms { second } else { first }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::DAY_MS;

    fn file(name: &str, last_day: u64) -> (String, Validity) {
        (name.to_owned(), Validity { not_before_ms: 0, not_after_ms: last_day * DAY_MS })
    }

    fn due(takeovers: &mut Takeovers, day: u64) -> Vec<String> {
        let due = takeovers.take_due(10, |name| name == "managed.test", day * DAY_MS);
        due.into_iter().map(|(_, name)| name).collect()
    }

    #[test]
    fn exact_name_is_due_with_the_last_file_that_covers_it() {
        let mut takeovers = Takeovers::default();
        let old = ["a.test", "*.a.test", "b.test", "www.c.test", "managed.test"]
            .map(|name| file(name, 90));
        takeovers.set_files(old.into_iter().chain([file("b.test", 300), file("*.c.test", 303)]), 0);
        assert!(due(&mut takeovers, 59).is_empty());
        assert_eq!(due(&mut takeovers, 60), ["a.test"]);
        assert!(due(&mut takeovers, 60).is_empty(), "the retry is delayed");
        assert_eq!(due(&mut takeovers, 61), ["a.test"]);
        assert_eq!(due(&mut takeovers, 202), ["b.test", "www.c.test"]);
    }

    #[test]
    fn name_that_loses_its_file_is_due_immediately() {
        let mut takeovers = Takeovers::default();
        takeovers.set_files([file("a.test", 90), file("b.test", 90)], 0);
        takeovers.set_files([file("b.test", 90)], DAY_MS);
        assert_eq!(due(&mut takeovers, 1), ["a.test"]);
    }

    #[test]
    fn reusable_certificate_is_due_immediately_unless_a_file_replaces_it() {
        let mut takeovers = Takeovers::default();
        takeovers.set_files([file("b.test", 90)], 0);
        for name in ["a.test", "b.test", "managed.test"] {
            takeovers.add_reusable(name, file(name, 90).1);
        }
        assert_eq!(due(&mut takeovers, 1), ["a.test"]);
        assert!(due(&mut takeovers, 1).is_empty(), "the retry is delayed");
    }
}
