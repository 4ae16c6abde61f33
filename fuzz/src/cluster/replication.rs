//! Replication messages and the stored history. Anything that is accepted can be encoded and read
//! again, and an accepted history can be extended.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use tidegate_cluster::replication::quorum::{Decision, QuorumRequest};
use tidegate_cluster::replication::{History, Request, Response, Store, StoredAcceptor, message};

/// Parses `bytes` as a request, as a response, as `history.json` and as `quorum.json`.
pub fn fuzz(mut bytes: &[u8]) {
    if let Ok(history) = Store::parse_history(bytes) {
        let extended = History::extend(Some(&history), history.head().clone());
        assert_eq!(extended.parent(), Some(history.head()));
    }
    if let Ok(mut acceptor) = StoredAcceptor::parse(bytes) {
        let next = Decision::after(acceptor.decision.as_ref(), u64::MAX, Vec::new(), None);
        let rank = next.rank();
        acceptor.handle(QuorumRequest::Learn(next));
        assert_eq!(acceptor.rank(), Some(rank));
    }
    if let Ok((Some(request), payload)) = ready(message::read::<Request>(&mut { bytes })) {
        let mut encoded = Vec::new();
        ready(message::write(&mut encoded, &request, &payload)).unwrap();
        assert_eq!(ready(message::read(&mut &encoded[..])).unwrap(), (Some(request), payload));
    }
    if let Ok((Some(response), payload)) = ready(message::read::<Response>(&mut bytes)) {
        let mut encoded = Vec::new();
        ready(message::write(&mut encoded, &response, &payload)).unwrap();
        assert_eq!(ready(message::read(&mut &encoded[..])).unwrap(), (Some(response), payload));
    }
}

/// Completes a future that does I/O only in memory.
fn ready<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("I/O in memory never waits"),
    }
}
