//! Compiles only while the library API of 2e5edc43 is intact: paths, signatures, fields, variants
//! and trait implementations. Patterns are exhaustive, so a new field or variant is also an error.
//!
//! `cargo semver-checks` cannot do this, because every item is re-exported from another crate. The
//! submodules list the contents of that release's rustdoc JSON. Never edit them to fix an error.
#![allow(deprecated, unused, clippy::all, reason = "a listing that is compiled, not run")]

use tidegate::{balance, base, health, net, proxy, traffic, upstream};

macro_rules! implements {
    ($type:ty: $($bounds:tt)+) => {
        const fn _implements<T: $($bounds)+>() {}
        _implements::<$type>()
    };
}

#[rustfmt::skip]
mod balance_items;
#[rustfmt::skip]
mod base_items;
#[rustfmt::skip]
mod health_items;
#[rustfmt::skip]
mod net_items;
#[rustfmt::skip]
mod proxy_items;
#[rustfmt::skip]
mod traffic_items;
#[rustfmt::skip]
mod upstream_items;

/// Requires the `node` feature.
const _: () = {
    use tidegate::net::reader_gone;
};

/// Yields the type of a field without moving the field.
fn field<T>(_: &T) -> T {
    unreachable!()
}

/// Stands in for a value whose type the listing does not name.
fn hidden<T>() -> T {
    unreachable!()
}
