//! This crate has no code. Its manifest enables the `testing` features in `cargo run`, so that
//! `cargo test` can reuse that build. `tests/support` cannot enable them, because the tests of the
//! lowest crates depend on it.
