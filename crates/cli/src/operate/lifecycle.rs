//! `tidegate health`, `tidegate reload` and `tidegate leave`.

use std::time::Duration;

use tidegate_admin::{Client, ClientError, Target, tables};
use tidegate_net::tls::Trust;

use super::old_processes::{outdated_rule_warnings, wait_for_current_rules};
use crate::admin_api::{
    AdminArgs, LOCAL_TRUST, NodeArgs, admin_client, default_target, given_target, load_ca,
};
use crate::console::{CliError, block_on, failed, print, print_note};
use crate::local_nodes::{LocalNode, default_file, probe};

/// Shorter than the timeout of a container health check, which is often 3 s.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `tidegate health`: prints `ready`, or fails if the node is not ready.
pub(crate) fn health(args: &AdminArgs) -> Result<(), CliError> {
    let (given, ca) = (given_target(args)?, load_ca(args)?);
    let check = |target: &Target, trust: Trust| {
        // Probes need no token, so none is sent.
        let client = Client::new(target.clone(), None).with_timeout(HEALTH_TIMEOUT);
        block_on(client.with_trust(ca.clone().unwrap_or(trust)).check_ready())
    };
    let mut target = given.clone().map_or_else(default_target, Ok)?;
    let mut result = check(&target, Trust::System)?;
    // Probes run often, so the configuration is read only if the default URL has no node.
    if given.is_none()
        && matches!(result, Err(ClientError::NotListening(_) | ClientError::NotTidegate(..)))
        && let Some(file) = default_file()
        && block_on(probe(&target))?.is_err()
    {
        match LocalNode::read_trusted(file) {
            Ok(node) if node.listens_at(&target) => {}
            Ok(node) => {
                target = node.target;
                if file.is_relative() {
                    print_note(format_args!(
                        "note: checking the node of {} at {target}",
                        file.display()
                    ));
                }
                result = check(&target, LOCAL_TRUST)?;
            }
            Err(note) => print_note(format_args!("{note}")),
        }
    }
    args.warn_about_unused_ca(&target);
    result.map_err(failed)?;
    print("ready\n")
}

/// Runs `tidegate reload`: makes the node reload its configuration, and prints the result.
pub(crate) fn reload(args: &NodeArgs) -> Result<(), CliError> {
    let client = admin_client(args)?;
    // A unit with a new flag would fail after a return to 0.8.0, so a variable selects this mode.
    let is_explicit =
        std::env::var_os("TIDEGATE_KEEP_EMPTIED_LISTS").is_none_or(|value| value != "1");
    let config = block_on(client.reload(is_explicit))?.map_err(failed)?;
    if config.ok {
        let status = block_on(wait_for_current_rules(&client))?;
        let warnings = outdated_rule_warnings(&status);
        if let Some(revision) = status.ok().and_then(|status| status.shared_config?.revision) {
            print_note(format_args!(
                "note: this node runs shared revision {revision} and ignores any rules in its \
                 file; change the rules with `tidegate apply`"
            ));
        }
        return print(&(tables::render_reload_result(&config) + &warnings));
    }
    let errors = config.error.unwrap_or_default();
    Err(CliError::Failed(format!(
        "the configuration was rejected; the previous configuration stays active:\n{errors}"
    )))
}

/// Runs `tidegate leave`: asks the node to shut down gracefully, without waiting for it to
/// exit.
pub(crate) fn leave(args: &NodeArgs) -> Result<(), CliError> {
    let client = admin_client(args)?;
    block_on(client.leave())?.map_err(failed)?;
    print("graceful shutdown started: the node will drain, leave its cluster and exit\n")
}
