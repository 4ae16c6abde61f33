//! `tidegate restore`: turns this host into a cluster of one, with the state of a backup.
//!
//! The command runs all checks before it writes anything, and writes the configuration last.

mod files;
mod host;
mod running_nodes;

use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use tidegate_admin::humanize;
use tidegate_base::common::file::open_typed;
use tidegate_base::common::text::masked_lines;
use tidegate_base::common::time;
use tidegate_config::node_template::parse_name;
use tidegate_config::{OfflinePlan, STANDARD_INPUT};
use tidegate_net::has_address;
use tidegate_node::backup::{Contents, Manifest};

use self::files::Destination;
use self::host::{find_mismatches, new_host};
use super::advertise::Advertised;
use super::backup::{print_problems, require_complete};
use super::launch::launch;
use super::service::{self, Goal, Privileges};
use crate::console::{CliError, failed, print, print_note};

#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreArgs {
    /// Read this archive from `tidegate backup`, or standard input with `-`
    #[arg(value_name = "FILE")]
    archive: PathBuf,
    /// Only verify the archive. Exits 1 if it is damaged or incomplete
    #[arg(long)]
    verify: bool,
    /// Rehearse a restore: run the node without floating IPs, webhooks and ACME orders
    #[arg(long, conflicts_with = "verify")]
    drill: bool,
    /// Write the configuration to this file, and the keys and tokens next to it. The service is
    /// restarted only for the default file
    #[arg(short, long, value_name = "FILE", default_value = service::CONFIG_FILE)]
    config: PathBuf,
    /// Set the node's name in the cluster [default: the hostname]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    node_name: Option<String>,
    /// Listen for gossip on this address [default: the saved port]
    #[arg(long, value_name = "IP:PORT")]
    bind: Option<SocketAddr>,
    /// Advertise this gossip address to the other nodes, for example behind NAT
    #[arg(long, value_name = "IP[:PORT]", value_parser = Advertised::parse)]
    advertise: Option<Advertised>,
    /// Serve the admin API on this address [default: the saved port]
    #[arg(long, value_name = "IP:PORT")]
    admin_listen: Option<SocketAddr>,
    /// Do not contact a former member's address, for example because another service now uses it (repeatable)
    #[arg(long, value_name = "HOST:PORT")]
    ignore_member: Vec<String>,
    /// Write the files without restarting the service
    #[arg(long)]
    no_start: bool,
    /// Replace existing state and an edited configuration, and keep copies of them
    #[arg(long)]
    force: bool,
}

pub(crate) fn run(args: &RestoreArgs) -> Result<(), CliError> {
    let mut backup = read_archive(&args.archive)?;
    print_summary(&backup.manifest)?;
    if args.verify {
        report_missing_paths(&backup, tidegate_config::base_dir(&args.config));
        return require_complete(&backup.manifest);
    }
    let host = new_host(args, &backup)?;
    let destination = Destination::check(&args.config, args.force)?;
    backup.manifest.members.retain(|member| !args.ignore_member.contains(member));
    running_nodes::check_former_members(&backup.manifest)?;
    if service::is_default_file(&args.config) {
        backup.use_original_paths();
    }
    backup.settings.set_drill(args.drill);
    destination.write(&mut backup, host)?;

    print_note(format_args!(
        "warning: all changes since the backup are undone, including revocations; repeat any later \
         bans, and revoke API keys, tokens and certificates again"
    ));
    if args.drill {
        print_note(format_args!(
            "this is a drill, so the node has no floating IPs, webhooks or ACME orders until you \
             remove `drill` from {}",
            args.config.display()
        ));
    }
    for (path, original) in &backup.manifest.original_paths {
        print_note(format_args!(
            "warning: the configuration now refers to {} instead of {}",
            path.display(),
            original.display()
        ));
    }
    report_missing_paths(&backup, destination.dir);
    for ip in backup.manifest.listen_ips.iter().filter(|ip| !has_address((**ip, 0).into())) {
        print_note(format_args!(
            "warning: a rule listens on {ip}, which this host lacks; add the address, or change \
             the rule"
        ));
    }
    if let Ok(OfflinePlan { plan, .. }) = OfflinePlan::load(&args.config) {
        find_mismatches(&plan).iter().for_each(|text| print_note(format_args!("warning: {text}")));
    }
    let privileges = Privileges {
        floating_ips: backup.settings.has_floating_ips(),
        kernel_forwarding: backup.manifest.has_kernel_rules,
    };
    match tidegate_config::load_stored(&args.config) {
        Ok(loaded) => {
            for error in loaded.plan.written.unsafe_settings().to_string().lines() {
                print_note(format_args!(
                    "warning: an unsafe setting may block traffic until you fix it: {error}"
                ));
            }
        }
        Err(errors) => {
            launch(&args.config, privileges, None)?;
            return Err(failed(format!(
                "the backup is restored, but the node cannot start until you fix these errors:\n{errors}"
            )));
        }
    }
    launch(&args.config, privileges, (!args.no_start).then_some(Goal::Ready))
}

fn read_archive(path: &Path) -> Result<Contents, CliError> {
    if path == Path::new(STANDARD_INPUT) {
        let input = io::stdin().lock();
        if input.is_terminal() {
            return Err(failed("standard input is a terminal; redirect it, or specify a file"));
        }
        return Contents::read(input)
            .map_err(|error| failed(format!("cannot use standard input: {error}")));
    }
    let contents = open_typed(path).map_err(|error| error.to_string()).and_then(Contents::read);
    contents.map_err(|error| failed(format!("cannot use {}: {error}", path.display())))
}

fn print_summary(manifest: &Manifest) -> Result<(), CliError> {
    let Manifest { node, version, created_ms, .. } = manifest;
    let created = match time::unix_ms().checked_sub(*created_ms) {
        Some(age_ms) => {
            let age = humanize::seconds(age_ms as f64 / 1000.0);
            format!("{age} ago, at {}", time::rfc3339(*created_ms))
        }
        None => "in the future; check this host's clock".to_owned(),
    };
    let line = format!("verified the backup of {node} (tidegate {version}), made {created}\n");
    print(&masked_lines(&line))?;
    print_problems(manifest);
    Ok(())
}

/// Lists the referenced files that are neither in the backup nor on this host.
fn report_missing_paths(backup: &Contents, dir: &Path) {
    for path in backup.settings.required_paths() {
        let location = dir.join(&path);
        if !backup.files.contains_key(&path) && !location.exists() {
            print_note(format_args!(
                "warning: {} is missing on this host, and is not in the backup",
                location.display()
            ));
        }
    }
}
