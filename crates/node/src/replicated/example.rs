//! A complete collection, which the nodes of unit tests register.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tidegate_config::Plan;

use crate::peers::exchange::Topic;
use crate::replicated::{Replica, Replicated};
use crate::storage::registry::{COLLECTIONS, Item};

pub(crate) struct BlockedUsers {
    users: Mutex<BTreeSet<String>>,
    replica: Replica,
}

impl BlockedUsers {
    pub(crate) fn new(plan: &Plan) -> Self {
        BlockedUsers { users: Mutex::default(), replica: Replica::new::<Self>(plan) }
    }
}

impl Replicated for BlockedUsers {
    type Record = String;

    const NAME: &'static str = "blocked_users";
    const TOPIC: Topic = Topic(255);
    const FILES: &'static [Item] = &[Item { name: "collections/blocked.json", ..COLLECTIONS }];
    const SAVE_ERROR: &'static str = "cannot save the blocked users";
    const DENIES_ACCESS: bool = true;

    fn replica(&self) -> &Replica {
        &self.replica
    }

    fn records(&self) -> Vec<String> {
        self.users.lock().iter().cloned().collect()
    }

    fn merge(&self, records: &[String]) -> bool {
        let mut users = self.users.lock();
        let count = users.len();
        users.extend(records.iter().cloned());
        users.len() > count
    }
}
