//! `tidegate certificates`: lists the certificates in use, and manages those from ACME.

mod export;
mod names;

use clap::{Args, Subcommand};
use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::operations::GetCertificates;
use tidegate_admin::tables;
use tidegate_base::common::time;

use super::overrides::run_command;
use crate::admin_api::{NodeArgs, ViewArgs, print_view};
use crate::console::CliError;

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct CertificatesArgs {
    #[command(subcommand)]
    command: Option<CertificatesCommand>,
    #[command(flatten)]
    view: ViewArgs,
}

#[derive(Clone, Debug, Subcommand)]
enum CertificatesCommand {
    /// Show whether a name has a valid certificate and, if not, why
    Show {
        /// A host name
        name: String,
        #[command(flatten)]
        view: ViewArgs,
    },
    /// Order on-demand certificates ahead of the first visitor. Does not wait for the CA
    Order {
        /// Host names that the `ask` endpoint approves
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        view: ViewArgs,
    },
    /// Renew an ACME certificate now, or retry a failed order. Does not wait for the result
    Renew {
        /// A name from `tls.acme.domains` or `from_routes`, or an on-demand name
        name: String,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Delete an on-demand certificate or a fallback on all nodes. Does not revoke it
    Delete {
        /// An on-demand name, or the name of a fallback
        name: String,
        /// Delete only the fallback for the name
        #[arg(long)]
        fallback: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Copy an ACME certificate from this host's state directory, and print `changed` or `unchanged`
    Export(export::ExportArgs),
}

/// Runs `tidegate certificates`.
pub(crate) fn run(args: &CertificatesArgs) -> Result<(), CliError> {
    match &args.command {
        None => print_view(&args.view, GetCertificates::PATH, |view, width| {
            tables::render_certificates(view, time::unix_ms() as f64 / 1000.0, width)
        }),
        Some(CertificatesCommand::Show { name, view }) => names::show(name, view),
        Some(CertificatesCommand::Order { names, view }) => names::order(names, view),
        Some(CertificatesCommand::Export(args)) => export::run(args),
        Some(CertificatesCommand::Delete { name, fallback, node }) => {
            let mut body = json!({ "name": name });
            // Earlier versions reject this field.
            if *fallback {
                body["fallback"] = json!(true);
            }
            run_command(node, CommandKind::DeleteCertificate, &body)
        }
        Some(CertificatesCommand::Renew { name, node }) => {
            run_command(node, CommandKind::Renew, &json!({ "name": name }))
        }
    }
}
