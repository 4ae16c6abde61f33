//! `scope: cluster`.
