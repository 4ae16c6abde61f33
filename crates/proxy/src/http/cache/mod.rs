//! Serves requests from the cache, after the route's other filters have admitted them.
//!
//! ```text
//!   serve ─ hit ───────────────────────────────────────────▶ deliver ─▶ client
//!     └ resolve ─ waits for another request's fill ─────────▶   ▲
//!          └ starts a fill (a task) ─ owner ─▶ peer_server ─ resolve …
//!                                   └ origin ─▶ backend     ─ sink ─▶ store, waiters, leader
//! ```
//!
//! A fill runs in its own task, so that it survives the request that started it, its *leader*. An
//! owner without a response grants a `lease`, and the fill then continues with `origin`.

mod client_request;
mod deliver;
mod fill;
mod fill_request;
mod invalidation;
mod lease;
mod origin;
mod owner;
mod peer_client;
mod peer_receiver;
mod peer_sender;
mod peer_server;
mod preview;
mod recording;
mod refetch;
mod release;
mod resolve;
mod response;
mod send_body;
mod serve;
mod signed;
mod sink;

pub(crate) use peer_server::accept_peers;
pub(super) use preview::{CachePreview, preview};
pub(super) use serve::serve;
