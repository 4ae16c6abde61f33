//! JWT keys in the startup, reload and upgrade of a node.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{JwtKeys, store};
use crate::base::metrics::Sink;
use crate::config::Plan;
use crate::node::instance::Node;
use crate::node::problems::ProblemCause;
use crate::node::services::{Hook, InheritedState, Reload, Service, Startup, Upgrade, done};

impl Service for Arc<JwtKeys> {
    fn start<'a>(&'a self, node: &'a Arc<Node>, step: Startup) -> Hook<'a> {
        match (step, &self.state_dir) {
            (Startup::Created, dir) => {
                dir.iter().for_each(|dir| self.import(&store::load(dir)));
                let fetcher = Arc::clone(&self.fetcher);
                self.registry.fetch_with(Box::new(move |keys| Arc::clone(&fetcher).start(keys)));
            }
            (Startup::Serving, Some(dir)) => {
                node.spawn("JWT key store", Arc::clone(self).save_changes(dir.clone()));
            }
            _ => {}
        }
        done()
    }

    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        if step == Reload::Release {
            self.activate(plan);
        }
        done()
    }

    fn upgrade<'a>(&'a self, _node: &'a Node, step: Upgrade<'a>) -> Hook<'a> {
        match step {
            Upgrade::Import(state) if !state.jwt_keys.is_empty() => {
                self.import(&state.jwt_keys);
                self.fetcher.history_changed.send_replace(());
            }
            Upgrade::Stop => self.is_replaced.store(true, Relaxed),
            _ => {}
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.jwt_keys = self.saved_sets();
    }

    fn metrics(&self, out: &mut dyn Sink) {
        self.collect(out);
    }

    fn problems(&self, _node: &Node) -> Vec<ProblemCause> {
        self.problem_causes()
    }
}
