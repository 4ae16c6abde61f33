//! The value of `client_crl_max_stale`.

use std::time::Duration;

use tidegate_net::tls::RevocationLists;

use super::{ConfigScalar, parse_bool};
use crate::error::Problem;

/// How long an overdue CRL admits clients. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MaxStale(pub(crate) Option<Duration>);

impl MaxStale {
    pub(crate) const DEFAULT: MaxStale = MaxStale(Some(RevocationLists::DEFAULT_MAX_STALE));
}

impl ConfigScalar for MaxStale {
    /// Parses `off` or a duration. Zero is rejected, because it means "no limit" in other settings.
    fn parse(text: &str) -> Result<Self, Problem> {
        if parse_bool(text) == Some(false) {
            return Ok(MaxStale(None));
        }
        match Duration::read(text)? {
            Duration::ZERO => Err(Problem::new(
                "must not be 0",
                "write `1s` to reject clients as soon as the CRL is overdue, or `off` for no limit",
            )),
            time => Ok(MaxStale(Some(time))),
        }
    }

    fn canonical(&self) -> String {
        self.0.map_or_else(|| "off".to_owned(), |time| time.canonical())
    }
}
