//! `tidegate tail`: prints the requests and connections of all nodes as they complete.

mod groups;
mod line;
mod notices;

use std::num::NonZeroUsize;
use std::time::Duration;

use clap::{Args, ValueEnum};
use tidegate_admin::Client;
use tidegate_admin::api::tail::{TailBatch, TailFilter, TailRequest};
use tidegate_admin::operations::Tail;
use tidegate_admin::tables::render_tail_ranking;
use tidegate_base::common::text::escape_controls;
use tidegate_base::common::time;
use tidegate_net::reader_gone;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use self::groups::{GroupBy, Groups};
use self::notices::Notices;
use super::events::is_transient;
use super::names::NameValidator;
use crate::admin_api::{JsonArgs, NodeArgs, admin_client};
use crate::console::{
    CliError, block_on, failed, print, print_note, shutdown_signal, terminal_width,
};

/// Time limit for one poll, which the node holds for up to 2 s.
const POLL_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Minimum time between two rankings.
const RANKING_INTERVAL: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time between a signal and the exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Args, Clone, Debug)]
pub(crate) struct TailArgs {
    #[command(flatten)]
    filter: TailFilter,
    /// Rank the traffic by this attribute instead of printing each entry
    #[arg(long, value_enum, value_name = "ATTRIBUTE")]
    group_by: Option<GroupBy>,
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
    let mut request = TailRequest {
        filter: args.filter.clone(),
        lookup: args.group_by.and_then(GroupBy::lookup),
        ..TailRequest::default()
    };
    block_on(async {
        if let Some(rule) = &args.filter.rule {
            NameValidator { client: &client, local: false }.check_rule(rule, false).await?;
        }
        let mut notices = Notices::default();
        let mut groups = args.group_by.map(|by| Groups::new(by, time::now()));
        let stop = watch_signals()?;
        let result = tokio::select! {
            result = print_entries(args, &client, &mut request, &mut notices, groups.as_mut()) => result,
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
        result?;
        groups.map_or(Ok(()), |groups| print_ranking(&groups, args.format))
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
/// advances with each batch, so that the caller can close the session afterward. With `groups`, it
/// prints rankings instead, and leaves the last one to the caller.
async fn print_entries(
    args: &TailArgs,
    client: &Client,
    request: &mut TailRequest,
    notices: &mut Notices,
    mut groups: Option<&mut Groups>,
) -> Result<(), CliError> {
    let mut remaining = args.count.map_or(usize::MAX, NonZeroUsize::get);
    let mut next_ranking = time::now() + RANKING_INTERVAL;
    while remaining > 0 {
        let mut batch = next_batch(client, request).await?;
        let is_first = request.after.replace(batch.next).is_none();
        if is_first
            && batch.nodes.is_empty()
            && let Some(missing) = batch.missing.first()
        {
            return Err(failed(format_args!("cannot follow {}: it {}", missing.node, missing.why)));
        }
        batch.entries.truncate(remaining);
        remaining -= batch.entries.len();
        if let Some(groups) = &mut groups {
            groups.add(&batch).map_err(failed)?;
            // The ranking covers both, so they need no lines of their own.
            batch.entries.clear();
            batch.dropped.clear();
            if args.count.is_none() && time::now() >= next_ranking {
                print_ranking(groups, args.format)?;
                next_ranking = time::now() + RANKING_INTERVAL;
            }
        }
        for notice in notices.update(&batch, time::now()) {
            print_note(format_args!("{notice}"));
        }
        let mut text = String::new();
        for entry in &batch.entries {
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

fn print_ranking(groups: &Groups, format: LineFormat) -> Result<(), CliError> {
    let ranking = groups.ranking(time::now());
    let text = match format {
        LineFormat::Text => render_tail_ranking(&ranking, terminal_width()),
        LineFormat::Json => {
            escape_controls(&serde_json::to_string(&ranking).map_err(failed)?).into_owned()
        }
    };
    print(&(text + "\n"))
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
