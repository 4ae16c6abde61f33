//! The commands, examples and schemas that the manual publishes.

mod billing;
mod deploying;
mod doc_commands;
mod import;
mod migration;
mod recipes;
mod schemas;
