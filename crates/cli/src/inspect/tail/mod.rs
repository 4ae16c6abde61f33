//! `tidegate tail`: prints the requests and connections of all nodes as they complete.

mod line;
mod notices;

use std::num::NonZeroUsize;
use std::time::Duration;

use clap::{Args, ValueEnum};
use tidegate_admin::Client;
use tidegate_admin::api::tail::{TailBatch, TailFilter, TailRequest};
use tidegate_admin::operations::Tail;
use tidegate_base::common::text::escape_controls;
use tidegate_base::common::time;
use tidegate_net::reader_gone;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use self::notices::Notices;
use super::events::is_transient;
use super::names::NameValidator;
use crate::admin_api::{JsonArgs, NodeArgs, admin_client};
use crate::console::{CliError, block_on, failed, print, print_note, shutdown_signal};

/// Time limit for one poll, which the node holds for up to 2 s.
const POLL_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(250);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time between a signal and the exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Args, Clone, Debug)]
pub(crate) struct TailArgs {
    #[command(flatten)]
    filter: TailFilter,
    /// Exit after this many entries
    #[arg(long, short = 'n', value_name = "NUMBER")]
    count: Option<NonZeroUsize>,
    /// Print text or one JSON object per line
    #[arg(long, value_enum, default_value_t = LineFormat::Text, default_value_if("json", "true", "json"))]
    format: LineFormat,
    #[command(flatten)]
    _json: JsonArgs,
    #[command(flatten)]
    admin: NodeArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LineFormat {
    #[value(alias = "table")]
    Text,
    Json,
}

/// Runs `tidegate tail` until `--count` is reached, standard output is closed or a signal stops it.
pub(crate) fn run(args: &TailArgs) -> Result<(), CliError> {
    args.filter.validate().map_err(|error| CliError::Usage(error.message().into_owned()))?;
    let client = admin_client(&args.admin)?.with_timeout(POLL_TIMEOUT);
    let mut request = TailRequest { filter: args.filter.clone(), ..TailRequest::default() };
    block_on(async {
        if let Some(rule) = &args.filter.rule {
            NameValidator { client: &client, local: false }.check_rule(rule, false).await?;
        }
        let mut notices = Notices::default();
        let stop = watch_signals()?;
        let result = tokio::select! {
            result = print_entries(args, &client, &mut request, &mut notices) => result,
            () = reader_gone() => Ok(()),
            Ok(()) = stop => Ok(()),
        };
        for notice in notices.take_drops() {
            print_note(format_args!("{notice}"));
        }
        if request.after.is_some() {
            request.close = true;
            // If this fails, the session expires.
            let _ = timeout(CLOSE_TIMEOUT, client.call_with::<Tail>("", &request)).await;
        }
        result
    })?
}

/// Reports SIGINT or SIGTERM. A separate thread enforces [`EXIT_TIMEOUT`], because a full pipe can block
/// the main thread indefinitely.
fn watch_signals() -> Result<oneshot::Receiver<()>, CliError> {
    let (sender, receiver) = oneshot::channel();
    let signaled = shutdown_signal().map_err(failed)?;
    std::thread::spawn(|| {
        block_on(async {
            signaled.await;
            let _ = sender.send(());
            sleep(EXIT_TIMEOUT).await;
            std::process::exit(1);
        })
    });
    Ok(receiver)
}

/// Polls the node and prints its entries until `--count` is reached. The cursor in `request`
/// advances with each batch, so that the caller can close the session afterward.
async fn print_entries(
    args: &TailArgs,
    client: &Client,
    request: &mut TailRequest,
    notices: &mut Notices,
) -> Result<(), CliError> {
    let mut remaining = args.count.map_or(usize::MAX, NonZeroUsize::get);
    while remaining > 0 {
        let batch = next_batch(client, request).await?;
        let is_first = request.after.replace(batch.next).is_none();
        if is_first
            && batch.nodes.is_empty()
            && let Some(missing) = batch.missing.first()
        {
            return Err(failed(format_args!("cannot follow {}: it {}", missing.node, missing.why)));
        }
        let entries = &batch.entries[..batch.entries.len().min(remaining)];
        remaining -= entries.len();
        for notice in notices.update(&batch, time::now()) {
            print_note(format_args!("{notice}"));
        }
        let mut text = String::new();
        for entry in entries {
            match args.format {
                LineFormat::Text => text += &line::render(entry.get()).map_err(failed)?,
                LineFormat::Json => text += &escape_controls(entry.get()),
            }
            text.push('\n');
        }
        print(&text)?;
    }
    Ok(())
}

/// Polls the node. Once the tail has started, retries while the node restarts.
async fn next_batch(client: &Client, request: &TailRequest) -> Result<TailBatch, CliError> {
    let mut has_failed = false;
    let mut resumed = signal(SignalKind::from_raw(libc::SIGCONT)).map_err(failed)?;
    loop {
        match Box::pin(client.call_with::<Tail>("", request)).await {
            Ok((_, batch)) => {
                if has_failed {
                    print_note(format_args!("reconnected to the node"));
                }
                return Ok(batch);
            }
            Err(error) if request.after.is_none() || !is_transient(&error) => {
                return Err(failed(error));
            }
            Err(_) => {}
        }
        // A poll also times out while this process is suspended.
        let was_suspended = timeout(RETRY_DELAY, resumed.recv()).await.is_ok();
        if !was_suspended && !has_failed {
            print_note(format_args!("the node is not responding; retrying"));
            has_failed = true;
        }
    }
}
