//! The credential store on whole nodes.

mod cluster;
mod keys;
mod side_effects;
mod site;
mod tokens;
