//! What comes of a command that whoever gives it may not think of: clients without a backend, and an
//! override that a restart forgets.

use super::Node;
use super::scope::{NamedPool, list};
use crate::admin::commands::CommandError;
use crate::base::Endpoint;
use crate::cluster::Cluster;
use crate::node::shared_clients::SharedClients;
use crate::upstream::{BackendStatus, Pool};

impl Node {
    /// The end of the answer where a restart of this node forgets its overrides: neither its disk nor a
    /// peer keeps them.
    pub(super) fn forgets_overrides(&self) -> Option<String> {
        let state_dir = || self.boot_plan.cluster.as_ref()?.state_dir.as_ref();
        let alone = match &self.cluster {
            Some(cluster) => {
                !cluster.members().iter().any(|member| !member.own && member.state.active())
            }
            None => true,
        };
        let fault = self.cluster.as_ref().and_then(Cluster::state_fault);
        forgotten(alone, state_dir().is_some(), fault.as_deref())
    }

    /// What comes of taking `backend` out of `pools`, for the end of the answer.
    ///
    /// # Errors
    /// It is the last usable one of a pool, and `keep_last` is set.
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
                Ok(format!("; no other backend is available, so clients of {pools} will be rejected"))
            }
        }
    }

    /// Whose last usable backend is `backend`, when it goes from `pools`.
    fn last_usable_of(&self, pools: &[NamedPool<'_>], backend: &Endpoint) -> Vec<String> {
        let snapshot = self.snapshot.current();
        let meant = |pool: &Pool| pools.iter().any(|p| p.plan.rule == pool.plan().rule);
        let stays = |pool: &Pool, known: &BackendStatus| {
            !meant(pool) || known.name != *backend && !is_at(known, backend)
        };
        let all = snapshot.rules.iter().flat_map(|rule| SharedClients::of(rule));
        let last = all.filter(|all| all.are_served(|_, _| true) && !all.are_served(stays));
        last.map(|clients| clients.name.to_string()).collect()
    }
}

fn is_at(known: &BackendStatus, address: &Endpoint) -> bool {
    known.address.is_some_and(|at| Endpoint::from(at.0) == *address)
}

/// What is said where neither a peer nor the disk keeps an override. `fault`: why the state was not
/// written last.
fn forgotten(alone: bool, state_dir: bool, fault: Option<&str>) -> Option<String> {
    let why = match (state_dir, fault) {
        _ if !alone => return None,
        (true, None) => return None,
        (true, Some(fault)) => {
            format!("it has no peers and cannot write to its `cluster.state_dir`: {fault}")
        }
        (false, _) => "it has neither peers nor a `cluster.state_dir`".to_owned(),
    };
    Some(format!("; this override will be lost if the node restarts: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_restart_forgets_is_said_with_its_true_cause() {
        assert_eq!(forgotten(false, false, None), None);
        assert_eq!(forgotten(false, true, Some("no space")), None);
        assert_eq!(forgotten(true, true, None), None);
        let full = forgotten(true, true, Some("no space")).unwrap();
        assert!(full.ends_with("cannot write to its `cluster.state_dir`: no space"), "{full}");
        let none = forgotten(true, false, None).unwrap();
        assert!(none.ends_with("neither peers nor a `cluster.state_dir`"), "{none}");
    }
}
