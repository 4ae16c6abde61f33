//! The credential store on whole nodes.

mod cluster;
mod keys;
mod site;
mod tokens;
