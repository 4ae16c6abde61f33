//! Decides which name to try after a failed query, by the rules of glibc's `res_search`.

use std::collections::VecDeque;

use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::Name;

use super::settings::Settings;

/// A query that no name server could answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QueryFailure {
    pub(super) message: String,
    /// The code of the last error response, if any server sent one.
    pub(super) code: Option<ResponseCode>,
    /// The port of Docker's name server is closed.
    pub(super) is_docker_down: bool,
}

/// The names that remain to be tried in one lookup.
pub(super) struct Search {
    remaining: VecDeque<Name>,
    /// The number of labels in the name as written.
    label_count: usize,
    first_failure: Option<QueryFailure>,
}

impl Search {
    pub(super) fn new(settings: &Settings, name: &str) -> Self {
        Search {
            remaining: settings.candidate_names(name).into(),
            label_count: name.split_terminator('.').count(),
            first_failure: None,
        }
    }

    pub(super) fn next_name(&mut self) -> Option<Name> {
        self.remaining.pop_front()
    }

    /// Records that the query for `name` failed. The search continues after any failure of the name
    /// as written, and after SERVFAIL for a search domain. Other failures skip the remaining domains.
    pub(super) fn record_failure(&mut self, name: &Name, failure: QueryFailure) {
        let is_as_written = |name: &Name| name.iter().count() == self.label_count;
        if !is_as_written(name) && failure.code != Some(ResponseCode::ServFail) {
            self.remaining.retain(is_as_written);
        }
        self.first_failure.get_or_insert(failure);
    }

    /// The first failure. If there is one, the name may exist although the search did not find it.
    pub(super) fn into_failure(self) -> Option<QueryFailure> {
        self.first_failure
    }
}

/// Whether `candidate` is the form in which a container runtime knows `name`. Docker resolves the bare
/// label, and Podman also resolves it in a search domain of its own.
pub(super) fn is_container_name(name: &str, candidate: &Name) -> bool {
    let is_bare = candidate.iter().count() == 1;
    !name.contains('.') && (is_bare || candidate.base_name().to_ascii() == "dns.podman.")
}
