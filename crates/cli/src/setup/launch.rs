//! The last step of `join` and `restore`.

use std::path::Path;

use super::init::FLOATING_IP_NOTE;
use super::service::{self, Goal};
use crate::console::{CliError, print};

/// Starts the node with the configuration in `file`, and waits until it has reached `goal`. Without
/// a goal or a service, only prints how to start the node.
pub(super) fn launch(
    file: &Path,
    has_floating_ips: bool,
    goal: Option<Goal>,
) -> Result<(), CliError> {
    if !service::runs(file) {
        if has_floating_ips {
            print(&format!("{FLOATING_IP_NOTE}\n"))?;
        }
        return print(&format!("start the node with: tidegate run {}\n", file.display()));
    }
    if has_floating_ips {
        service::allow_floating_ips()?;
    }
    match goal {
        Some(goal) => service::restart(goal),
        None => print(
            "start the node with: systemctl restart tidegate\n\
             start it at boot with: systemctl enable tidegate\n",
        ),
    }
}
