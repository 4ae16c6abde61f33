//! The short help for `tidegate` without arguments and without a configuration.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::Path;

use crate::local_nodes::WORKING_FILE;

const TEXT: &str = "\
tidegate is a TCP, UDP, TLS and HTTP load balancer with built-in clustering.
This directory has no lb.yaml, so no node was started. Try one of these commands:

  tidegate demo         Run a demo cluster, which needs no configuration
  tidegate init         Write a starter lb.yaml
  tidegate import FILE  Translate an nginx or HAProxy configuration
  tidegate run FILE     Run a node with another configuration file
  tidegate status       Show the state of a running node

Run `tidegate --help` to list all commands.
";

/// Whether `argv` has no arguments, and the default configuration does not exist. A broken link and
/// an unreadable file keep their own errors.
pub(crate) fn is_needed(argv: &[OsString]) -> bool {
    let metadata = || Path::new(WORKING_FILE).symlink_metadata();
    argv.len() <= 1
        && metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        // The new process of an upgrade must report the missing file to the running node.
        && !tidegate_node::is_started_by_upgrade()
}

/// Prints the help to standard error, because the command fails.
pub(crate) fn print() {
    let _ = io::stderr().write_all(TEXT.as_bytes());
}
