//! The names and addresses of backends other than a `host:port`.

pub mod backend_name;
pub(super) mod backend_socket;
pub(super) mod library_unix_names;
pub(super) mod service;
