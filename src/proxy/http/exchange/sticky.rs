//! The client's own backend on the way of its request: its group, its place, and the cookie that tells
//! of it.

use std::sync::Arc;

use crate::http::cookie::is_private;
use crate::http::edits::Edits;
use crate::http::message::ResponseHead;
use crate::upstream::{BackendFilter, Choice, KeptBackend, Lease, Pool};

use super::super::rule::{Groups, Route};
use super::super::sticky::Binding;
use super::{Authorizations, Exchange};

impl Exchange<'_> {
    /// The pool for the request, of `route`: the one that its client keeps, else one by weight. A group
    /// without weight keeps nobody.
    pub(super) fn pool<'r>(&self, route: &'r Route, groups: &'r Groups) -> Option<&'r Arc<Pool>> {
        if let Some(backend) = self.private_backend()
            && let Some(own) = groups.pools().find(|pool| pool.has(backend) && pool.has_hope())
        {
            return Some(own);
        }
        let binding = self.request.binding.as_ref().filter(|_| groups.pools().len() > 1);
        if let Some(Binding::Hash(hash)) = binding {
            let mut hash = *hash;
            return groups.pick(|bound| {
                let at = ((hash >> 32) * u64::from(bound)) >> 32;
                hash = hash.rotate_left(32);
                at as u32
            });
        }
        if let Some((kept, group)) = binding.and_then(Binding::placed) {
            let same = |pool: &&Arc<Pool>| route.group_of(pool) == group;
            let known = || groups.pools().filter(|pool| pool.has(kept));
            // Two may have the backend; or it is in another one now; or gone.
            let own = known().find(same).or_else(|| known().next());
            let own = own.or_else(|| groups.pools().find(same));
            if let Some(own) = own.filter(|own| own.has_hope()) {
                return Some(own);
            }
        }
        let worker = &self.session.listener.worker;
        groups.pick(|bound| worker.http.lock().below(bound))
    }

    /// Whom a backend of `pool` is chosen for, and among which: those that `may_use` allows, where there
    /// are `rules` of that.
    pub(super) fn choice<'c>(
        &'c self,
        pool: &Pool,
        rules: Authorizations<'_>,
        may_use: BackendFilter<'c>,
    ) -> Choice<'c> {
        let choice = Choice {
            only: rules.iter().any(Option::is_some).then_some(may_use),
            tried: &self.tries.tried,
            waits: self.tries.parked.is_empty(),
            repeatable: self.request.is_repeatable(),
            ..pool.any_for(self.request.client)
        };
        let choice = match &self.request.binding {
            Some(binding) => binding.apply(choice),
            None => choice,
        };
        Choice { kept: self.private_backend().or(choice.kept), ..choice }
    }

    /// The backend that has the client's login. It takes precedence over sticky sessions.
    fn private_backend(&self) -> Option<&KeptBackend> {
        self.tries.private.as_ref()?.backend.as_ref()
    }

    /// The request goes to the backend of `lease`, one of `pool`.
    pub(super) fn bind(&mut self, pool: &Pool, lease: &Lease) {
        let request = &mut *self.request;
        if let (Some(binding), Some(route)) = (&mut request.binding, &request.route) {
            let groups = route.parts.pools.len();
            binding.reached(lease, (groups > 1).then(|| route.group_of(pool)));
        }
    }

    /// Writes what is for this client alone: fields of the authority that let it pass, and the cookie
    /// that tells of its backend, where it does not know. `edits` are the route's.
    pub(super) fn write_personal(&self, out: &mut Vec<u8>, head: &ResponseHead<'_>, edits: &Edits) {
        let start = out.len();
        if let Some(shown) = self.request.shown.as_deref() {
            out.extend_from_slice(shown.client_fields());
        }
        self.write_binding(out, head);
        if out.len() == start || head.status == 101 {
            return;
        }
        // A cache would give it to all its clients. What the backend says of that counts only where the
        // route leaves it.
        if edits.replaces("Cache-Control") || !is_private(head.fields) {
            out.extend_from_slice(b"Cache-Control: private\r\n");
        }
    }

    fn write_binding(&self, out: &mut Vec<u8>, head: &ResponseHead<'_>) {
        let Some(binding) = &self.request.binding else { return };
        let sticky = self.request.route.as_ref().and_then(|route| route.sticky.as_ref());
        let worker = &self.session.listener.worker;
        let nonce = || worker.http.lock().nonce();
        if let Some(sticky) = sticky {
            sticky.write(out, binding, head, self.request.scheme == "https", nonce);
        }
    }
}
