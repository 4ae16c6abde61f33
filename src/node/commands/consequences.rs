//! Warnings about a command's side effects: a pool left without backends, or an override that a
//! restart would lose.

use super::Node;
use super::scope::{NamedPool, list};
use crate::admin::commands::CommandError;
use crate::base::Endpoint;
use crate::cluster::Cluster;
use crate::node::shared_clients::SharedClients;
use crate::upstream::{BackendStatus, Pool};

impl Node {
    /// Returns a warning to append to the response if neither the disk nor a peer would preserve
    /// overrides across a restart.
    pub(super) fn persistence_warning(&self) -> Option<String> {
        let state_dir = || self.boot_plan.cluster.as_ref()?.state_dir.as_ref();
        let alone = match &self.cluster {
            Some(cluster) => {
                !cluster.members().iter().any(|member| !member.own && member.state.active())
            }
            None => true,
        };
        let error = self.cluster.as_ref().and_then(Cluster::state_fault);
        loss_warning(alone, state_dir().is_some(), error.as_deref())
    }

    /// Returns a warning to append to the response if taking `backend` out of `pools` leaves
    /// clients without a backend.
    ///
    /// # Errors
    /// It would, and `keep_last` is set.
    pub(super) fn check_last(
        &self,
        pools: &[NamedPool<'_>],
        backend: &Endpoint,
        keep_last: bool,
    ) -> Result<String, CommandError> {
        let last_of = self.last_usable_of(pools, backend);
        match last_of.is_empty() {
            true => Ok(String::new()),
            false if keep_last => Err(CommandError::LastUsable(last_of)),
            false => {
                let pools = list(last_of.into_iter());
                Ok(format!(
                    "; no other backend is available, so clients of {pools} will be rejected"
                ))
            }
        }
    }

    /// The rules and routes that would have no usable backend if `backend` left `pools`.
    fn last_usable_of(&self, pools: &[NamedPool<'_>], backend: &Endpoint) -> Vec<String> {
        let snapshot = self.snapshot.current();
        let scope = |pool: &Pool| pools.iter().any(|p| p.plan.rule == pool.plan().rule);
        let stays = |pool: &Pool, known: &BackendStatus| {
            !scope(pool) || known.name != *backend && !is_at(known, backend)
        };
        let all = snapshot.rules.iter().flat_map(|rule| SharedClients::of(rule));
        let last = all.filter(|all| all.are_served(|_, _| true) && !all.are_served(stays));
        last.map(|clients| clients.name.to_string()).collect()
    }
}

fn is_at(known: &BackendStatus, address: &Endpoint) -> bool {
    known.address.is_some_and(|at| Endpoint::from(at.0) == *address)
}

/// Builds the warning about lost overrides. `error` is why the last state write failed.
fn loss_warning(alone: bool, state_dir: bool, error: Option<&str>) -> Option<String> {
    let why = match (state_dir, error) {
        _ if !alone => return None,
        (true, None) => return None,
        (true, Some(error)) => {
            format!("it has no peers and cannot write to its `cluster.state_dir`: {error}")
        }
        (false, _) => "it has neither peers nor a `cluster.state_dir`".to_owned(),
    };
    Some(format!("; this override will be lost if the node restarts: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persistence_warning_names_the_cause() {
        assert_eq!(loss_warning(false, false, None), None);
        assert_eq!(loss_warning(false, true, Some("no space")), None);
        assert_eq!(loss_warning(true, true, None), None);
        let full = loss_warning(true, true, Some("no space")).unwrap();
        assert!(full.ends_with("cannot write to its `cluster.state_dir`: no space"), "{full}");
        let none = loss_warning(true, false, None).unwrap();
        assert!(none.ends_with("neither peers nor a `cluster.state_dir`"), "{none}");
    }
}
