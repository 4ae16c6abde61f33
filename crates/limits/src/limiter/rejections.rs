//! Records the names of rejected clients. See [`refusals`](crate::refusals).

use std::time::Instant;

use super::Limiter;
use super::subject::LimitSubject;
use super::table::TableKey;
use crate::client_key::{client_hash, client_key};
use crate::plan::LimitKey;
use crate::refusals::{ClientName, RefusedClients, Rejection};

impl Limiter {
    /// Records a rejection of `client` for [`Limiter::refused_clients`]. The caller must do this,
    /// because with [`Action::Delay`](crate::Action::Delay) only the caller knows whether
    /// a rejection is final. Shadow rejections are recorded automatically.
    #[doc(hidden)]
    pub fn record_refusal(&self, client: LimitSubject<'_>, now: Instant) {
        let prefix = self.plan.ipv6_prefix;
        let address = client_key(client.address, prefix);
        if self.plan.key == LimitKey::Rule {
            // All clients share one bucket, but operators still need to see rejected clients.
            let key = client_hash(address, self.salt).0;
            let name = || ClientName::address(address, prefix);
            return self.add_rejection(key, &name, &|| None, now);
        }
        let Some(key) = self.key_of(client) else { return };
        let name = || match (self.plan.key, client.identity) {
            (LimitKey::Identity, Some(name)) => ClientName::identity(name),
            _ => self.group_name(client.address),
        };
        self.add_rejection(key.0, &name, &|| self.admitted_total(key.0), now);
    }

    /// Like [`Limiter::record_refusal`], for a request keyed by the `value` of the header `name`.
    /// `value` is `None` if only its hash is known.
    pub(crate) fn record_rejected_value(
        &self,
        key: TableKey,
        (name, value): (&str, Option<&[u8]>),
        now: Instant,
    ) {
        let name = || ClientName::header(name, value, key.hash());
        self.add_rejection(key.hash(), &name, &|| self.admitted_total(key.hash()), now);
    }

    /// Logs a rejection of the client with hash `key`. Its `name` and its `admitted` count are
    /// computed only if the log needs them.
    fn add_rejection(
        &self,
        key: u64,
        name: &dyn Fn() -> ClientName,
        admitted: &dyn Fn() -> Option<u64>,
        now: Instant,
    ) {
        self.state.refusals.add(&Rejection { key, name, admitted }, now);
    }

    /// The most frequently rejected clients of the last five minutes, across reloads. In shadow
    /// mode, these are the clients that would have been rejected.
    #[doc(hidden)]
    pub fn refused_clients(&self, now: Instant) -> RefusedClients {
        let is_rule_wide = self.plan.key == LimitKey::Rule;
        self.state
            .refusals
            .clients(now, |key| if is_rule_wide { None } else { self.admitted_total(key) })
    }

    /// This node's admissions for a key, or `None` if the key is not tracked.
    fn admitted_total(&self, key: u64) -> Option<u64> {
        let key = TableKey::new(key);
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        shard.find(location, key).map(|entry| entry.slot.total)
    }
}
