//! Keeps the maintenance state across restarts and upgrades.

use std::sync::Arc;

use tidegate_base::common::metrics::Sink;

use super::command::MaintenanceControl;
use crate::peers::exchange;
use crate::services::{Drain, Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::state::Tasks;
use crate::storage::registry::MAINTENANCE;
use crate::storage::state_file::{StateFile, json};

impl Service for Arc<MaintenanceControl> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Created
            && let Some(dir) = self.maintenance.file.dir()
        {
            self.maintenance.restore(json::load(dir, &MAINTENANCE));
        }
        if step == Startup::Complete {
            exchange::spawn(tasks, &self.node, self);
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        match step {
            Drain::Idle { .. } => Box::pin(self.maintenance.file.flush()),
            _ => done(),
        }
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        if let Upgrade::Import(state) = step {
            self.maintenance.restore(state.maintenance.clone());
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.maintenance = self.maintenance.records();
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.maintenance.file.clone())
    }

    fn metrics(&self, out: &mut dyn Sink) {
        let help = "1 while this node is in maintenance.";
        out.flag("tidegate_maintenance", help, &[], self.maintenance.is_enabled());
    }
}
