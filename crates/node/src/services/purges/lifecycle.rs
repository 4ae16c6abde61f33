//! Loads, saves and hands over the purge log as the node starts, stops and upgrades.

use std::sync::Arc;

use tidegate_base::common::time;

use super::store::PurgeStore;
use crate::services::{Drain, Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::state::Tasks;
use crate::storage::registry::PURGES;
use crate::storage::state_file::{StateFile, json};

impl Service for Arc<PurgeStore> {
    fn start<'a>(&'a self, _tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Created
            && !self.is_successor
            && let Some(dir) = self.file.dir()
        {
            for snapshot in json::load(dir, &PURGES) {
                self.purges.restore(time::now(), time::unix_ms(), snapshot);
            }
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        Box::pin(async move {
            if matches!(step, Drain::Idle { .. }) {
                self.file.flush().await;
            }
        })
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        if let Upgrade::Import(InheritedState { purges: Some(snapshot), .. }) = step {
            self.purges.restore(time::now(), time::unix_ms(), snapshot.clone());
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        if self.is_clustered {
            state.purges = self.purges.snapshot(time::now(), time::unix_ms());
        }
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.file.clone())
    }
}
