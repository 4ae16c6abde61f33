//! Replicas on real files, connected by function calls.

mod commands;
mod simulation;
mod snapshots;
mod storage;

use std::path::PathBuf;
use std::sync::Arc;

use tempfile::TempDir;
use tidegate_base::auth::api_keys::{KeyHash, KeyTables, expiry};

use crate::{Command, FILE_NAME, KeyCommand, NewKey, Replica, Request, Response, Transfer};

const STORE: &str = "customers";

struct Node {
    replica: Replica,
    tables: Arc<KeyTables>,
    dir: Arc<TempDir>,
}

impl Node {
    fn new(origin: u64) -> Node {
        Node::start(Arc::new(tempfile::tempdir().unwrap()), origin)
    }

    fn start(dir: Arc<TempDir>, origin: u64) -> Node {
        let tables = Arc::<KeyTables>::default();
        let replica = Replica::new(dir.path(), origin, tables.clone(), Arc::default());
        replica.verify().unwrap();
        replica.load().unwrap();
        Node { replica, tables, dir }
    }

    /// Starts a node with a copy of a database file.
    fn restore(file: Option<&[u8]>, origin: u64) -> Node {
        let dir = tempfile::tempdir().unwrap();
        if let Some(file) = file {
            std::fs::write(dir.path().join(FILE_NAME), file).unwrap();
        }
        Node::start(Arc::new(dir), origin)
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join(FILE_NAME)
    }

    /// The file as a kill would leave it.
    fn file(&self) -> Option<Vec<u8>> {
        std::fs::read(self.path()).ok()
    }

    fn run(&mut self, command: Command, now_ms: u64) -> usize {
        let count = self.replica.execute(command, now_ms).unwrap().count;
        self.replica.save().unwrap();
        count
    }

    /// The claim that a request with `key` gets, or `None` if the key is rejected.
    fn claim(&self, key: &str, name: &str) -> Option<String> {
        let claims = self.tables.table(STORE).verify(key.as_bytes(), &Default::default())?;
        Some(claims.text(name).unwrap_or_default().into_owned())
    }

    fn accepts(&self, key: &str) -> bool {
        self.claim(key, "user").is_some()
    }

    fn pull(&mut self, peer: &mut Node) {
        self.transfer(peer, Transfer::pull(&self.replica), || false).unwrap();
    }

    /// Returns the last response, or `None` as soon as a message `is_lost`.
    fn transfer(
        &mut self,
        peer: &mut Node,
        (mut transfer, mut request): (Transfer, Request),
        mut is_lost: impl FnMut() -> bool,
    ) -> Option<Response> {
        while !is_lost() {
            let is_push = matches!(request, Request::Push(_));
            let mut response = request.respond(&peer.replica).unwrap();
            if is_push {
                response.disk_error = peer.replica.save().err().map(|error| error.to_string());
            }
            if is_lost() {
                break;
            }
            let next = transfer.advance(&self.replica, &mut response).unwrap();
            self.replica.save().unwrap();
            match next {
                Some(next) => request = next,
                None => return Some(response),
            }
        }
        None
    }
}

fn in_store(command: KeyCommand) -> Command {
    Command::Keys(STORE.to_owned(), command)
}

fn new_key(key: &str, user: &str, claims: &[(&str, &str)]) -> NewKey {
    NewKey {
        hash: KeyHash::of(key.as_bytes()),
        user: user.to_owned(),
        claims: claims.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        expires_ms: expiry::NEVER,
    }
}

fn add(key: &str, user: &str) -> Command {
    in_store(KeyCommand::Add(new_key(key, user, &[])))
}

fn set(user: &str, name: &str, value: &str) -> Command {
    let claims = [(name.to_owned(), value.to_owned())].into();
    in_store(KeyCommand::Set { user: user.to_owned(), claims, expires_ms: None })
}

fn revoke(key: &str) -> Command {
    in_store(KeyCommand::RevokeKey(KeyHash::of(key.as_bytes()).into(), None))
}
