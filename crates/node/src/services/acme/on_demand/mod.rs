//! Certificates for names that no rule lists. `docs/internals/acme.md` explains the design.
//!
//! A handshake's request passes through `waiting` to `admission`, which creates the name's record.
//! The scheduler then treats the name like any other, except that `review` precedes each order.
//! `background` creates the records of names that no handshake has requested yet.

mod admission;
mod background;
mod names;
mod reports;
mod review;
