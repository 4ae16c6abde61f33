//! Keeps the collections that deny access equal in all processes of a node.
//!
//! A process passes on the records that are new to it: the current process to all old processes,
//! and an old process to the current one.

use std::sync::{Arc, Weak};

use futures_util::future::{join, join_all};

use super::limits::delegate::TokenDelegate;
use super::link::Responder;
use super::old_process::OldProcess;
use super::old_processes::OldProcesses;
use super::protocol::Request;
use crate::replicated::{Collections, EncodedRecords, Relay};

/// The collection that 0.8.0 knows as [`Request::KeyMarks`].
pub(super) const REVOCATIONS: &str = "revocations";

pub(crate) fn relay(old_processes: Arc<OldProcesses>, delegate: Arc<TokenDelegate>) -> Relay {
    Arc::new(move |name, records| {
        let mut calls = Vec::new();
        for process in old_processes.list() {
            let records = records.clone();
            calls.push(async move { process.send_records(name, records).await });
        }
        let to_current = delegate.deliver(Request::Records(name.to_owned(), records));
        Box::pin(async move { _ = join(join_all(calls), to_current).await })
    })
}

/// Adds the records of an old process, and replies once the other old processes have them too.
pub(super) async fn receive_from_old_process(
    collections: Arc<Collections>,
    (name, records): (String, EncodedRecords),
    responder: Responder,
) {
    let result = collections.receive(&name, &records);
    if let Ok(replica) = result {
        replica.wait_for_other_processes().await;
    }
    responder.send(result.map(drop)).await;
}

impl OldProcess {
    /// Sends the process all records, which covers the changes before it was listed. Never returns.
    pub(super) async fn send_denials(&self, collections: Weak<Collections>) {
        let denials = collections.upgrade().map(|collections| collections.denials());
        for (name, records) in denials.unwrap_or_default() {
            self.send_records(name, records).await;
        }
        std::future::pending().await
    }

    async fn send_records(&self, name: &str, records: EncodedRecords) {
        let request = match name {
            REVOCATIONS => Request::KeyMarks(records),
            _ => Request::Records(name.to_owned(), records),
        };
        let _ = self.link.call::<()>(&request).await;
    }
}
