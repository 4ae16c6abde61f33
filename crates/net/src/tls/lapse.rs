//! The times at which client CAs and CRLs stop admitting clients.

use tidegate_base::common::time;

use super::expiry::{Expiring, ExpiringKind};

/// The end of trust in a client CA or a CRL.
#[derive(Clone, Debug)]
pub struct Lapse {
    /// The CA or the CRL.
    pub item: Expiring,
    /// The time from which its clients are rejected, in Unix milliseconds.
    pub at_ms: u64,
    /// For a CRL, the time until which its issuer is a valid client CA, or 0 if it is none.
    pub(super) issuer_until_ms: Option<u64>,
}

impl Lapse {
    /// Whether the lapse is known to reject clients at `now_ms`. A CRL whose issuer is not a valid
    /// client CA is usually left over from a retired CA. It is still enforced, because the issuer may
    /// be an intermediate CA that clients send.
    pub fn is_lockout(&self, now_ms: u64) -> bool {
        self.at_ms <= now_ms && self.issuer_until_ms.is_none_or(|until_ms| now_ms < until_ms)
    }

    /// Describes the state after the lapse.
    pub fn problem(&self) -> String {
        let (subject, date) = (self.item.subject(), time::rfc3339(self.item.until_ms));
        let date = &date[..10];
        match self.item.kind {
            ExpiringKind::RevocationList => format!(
                "{subject} expired on {date} and is overdue by more than `client_crl_max_stale`, \
                 so the clients of its issuer are rejected"
            ),
            _ => format!("{subject} expired on {date}, so its clients are rejected"),
        }
    }

    /// The smallest edit that fixes the problem.
    pub fn hint(&self) -> &'static str {
        match self.item.kind {
            ExpiringKind::RevocationList => {
                "replace it with a current CRL, or write `client_crl_max_stale: off` if the CA \
                 never renews its CRL"
            }
            _ => "remove it from that file, or replace it with a renewed CA certificate",
        }
    }
}
