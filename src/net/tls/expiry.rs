//! What expires: certificates, authorities, revocation lists, OCSP responses.

use std::path::PathBuf;

use crate::base::time;

const DAY: u64 = 24 * 3600 * 1000;
/// Time before its end at which a certificate is reported, so that it can be renewed at leisure.
const SOON: u64 = 14 * DAY;

/// Something in use that expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring {
    /// What it is.
    pub kind: ExpiringKind,
    /// Where it was read.
    pub file: PathBuf,
    /// The name of its holder; of a revocation list: that of its issuer.
    pub name: String,
    /// The serial number of the certificate, hex; of a revocation list none.
    pub serial: String,
    /// From when on it is good, milliseconds since 1970.
    pub from_ms: u64,
    /// Until when it is good, milliseconds since 1970.
    pub until_ms: u64,
}

/// The kinds of things that expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ExpiringKind {
    /// A certificate that is shown.
    Certificate,
    /// A certificate that others are checked by.
    Authority,
    /// A revocation list, until its next update.
    RevocationList,
    /// An OCSP response, until its next update.
    OcspResponse,
}

impl ExpiringKind {
    /// The label in metrics.
    pub fn label(self) -> &'static str {
        match self {
            ExpiringKind::Certificate => "certificate",
            ExpiringKind::Authority => "authority",
            ExpiringKind::RevocationList => "revocation_list",
            ExpiringKind::OcspResponse => "ocsp_response",
        }
    }
}

impl Expiring {
    /// What it is, in words, to begin a sentence with.
    pub fn subject(&self) -> String {
        let (file, name) = (self.file.display(), &self.name);
        match self.kind {
            ExpiringKind::Certificate => format!("the certificate {file}"),
            ExpiringKind::Authority => format!("the CA certificate `{name}` in {file}"),
            ExpiringKind::RevocationList => format!("the revocation list of `{name}` in {file}"),
            ExpiringKind::OcspResponse => format!("the OCSP response {file}"),
        }
    }

    /// What is wrong with its dates at `now_ms`, and what follows from it; `None`: nothing for the
    /// next two weeks. Lists and responses live for days only, and are reported when they are over.
    pub fn trouble(&self, now_ms: u64) -> Option<String> {
        let day = |ms| time::rfc3339(ms)[..10].to_owned();
        let (from, until) = (self.from_ms, self.until_ms);
        let renewed = matches!(self.kind, ExpiringKind::Certificate | ExpiringKind::Authority);
        if until <= now_ms {
            let then = match self.kind {
                ExpiringKind::Certificate => "is no longer trusted",
                ExpiringKind::Authority => "is still trusted until it is removed from the file",
                ExpiringKind::RevocationList => {
                    "is still enforced, but certificates revoked since then are accepted"
                }
                ExpiringKind::OcspResponse => "is no longer stapled",
            };
            Some(format!("expired on {}, and {then}", day(until)))
        } else if from > now_ms {
            Some(format!("is not valid before {}", day(from)))
        } else if renewed && until - now_ms < SOON {
            Some(format!("expires on {}, in {} days", day(until), (until - now_ms) / DAY))
        } else {
            None
        }
    }

    /// How to mend it.
    pub fn remedy(&self) -> &'static str {
        match self.kind {
            ExpiringKind::Certificate => "renew the certificate and overwrite the file",
            ExpiringKind::Authority => {
                "reissue its certificates from a new CA, then replace it with the new CA certificate"
            }
            ExpiringKind::RevocationList | ExpiringKind::OcspResponse => {
                "fetch a current version and overwrite the file"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dated(kind: ExpiringKind) -> Expiring {
        Expiring {
            kind,
            file: PathBuf::from("file"),
            name: String::new(),
            serial: String::new(),
            from_ms: 1_000 * DAY,
            until_ms: 1_100 * DAY,
        }
    }

    #[test]
    fn the_last_two_weeks_and_what_lies_outside_are_trouble() {
        let certificate = dated(ExpiringKind::Certificate);
        let trouble = |ms| certificate.trouble(ms);
        assert_eq!(trouble(1_050 * DAY), None);
        assert_eq!(trouble(1_086 * DAY), None);
        let soon = trouble(1_086 * DAY + 1);
        assert_eq!(soon.as_deref(), Some("expires on 1973-01-05, in 13 days"));
        let over = trouble(1_100 * DAY);
        assert_eq!(over.as_deref(), Some("expired on 1973-01-05, and is no longer trusted"));
        let early = trouble(999 * DAY);
        assert_eq!(early.as_deref(), Some("is not valid before 1972-09-27"));
    }

    #[test]
    fn what_is_fetched_every_few_days_is_reported_when_it_is_over() {
        for (kind, then) in [
            (ExpiringKind::RevocationList, "still enforced"),
            (ExpiringKind::OcspResponse, "no longer stapled"),
            (ExpiringKind::Authority, "still trusted"),
        ] {
            let fetched = kind != ExpiringKind::Authority;
            assert_eq!(dated(kind).trouble(1_100 * DAY - 1).is_none(), fetched, "{kind:?}");
            let over = dated(kind).trouble(1_100 * DAY).unwrap();
            assert!(over.contains(then), "{over}");
        }
    }
}
