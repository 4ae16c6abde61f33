//! `tidegate events`: prints and follows the events of the whole cluster.

use std::time::Duration;

use clap::Args;
use tidegate_admin::api::event_query::{EventQuery, EventTime};
use tidegate_admin::api_types::{Event, Events, MissingNode};
use tidegate_admin::node_api::NODE_STOPPED;
use tidegate_admin::operations::GetEvents;
use tidegate_admin::{Client, ClientError};
use tidegate_base::common::text::masked;
use tidegate_net::reader_gone;
use tokio::time::sleep;

use crate::admin_api::{Format, JsonArgs, NodeArgs, admin_client, parse_duration_arg};
use crate::console::{CliError, block_on, failed, print, print_note};

/// Duration of a long poll for new events.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// Time allowed beyond the long poll, because the node queries its peers.
const POLL_GRACE: Duration = Duration::from_secs(10);
/// Delay before retrying a node that did not respond.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
pub(crate) struct EventArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Keep printing new events, and reconnect if the node restarts
    #[arg(long, short)]
    follow: bool,
    /// Show events from this far back, or from a UTC time such as `2027-01-09` or `2027-01-09T14:30:00Z`
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_time_arg)]
    since: EventTime,
    /// Show only events before this time, which is written as for `--since`
    #[arg(long, value_name = "TIME", value_parser = parse_time_arg, conflicts_with = "follow")]
    until: Option<EventTime>,
    /// Show only changes, which are kept for a year
    #[arg(long)]
    changes: bool,
    /// Show only the changes made with this token name, or from this client address
    #[arg(long, value_name = "NAME")]
    author: Option<String>,
    /// Show only events of this kind, such as `backend_down` or `node_failed`. May be repeated
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    kind: Vec<String>,
    /// Print text or one JSON object per line
    #[arg(long, value_enum, default_value_t = Format::Table, default_value_if("json", "true", "json"))]
    format: Format,
    #[command(flatten)]
    _json: JsonArgs,
}

/// Runs `tidegate events` until printing ends or standard output is closed.
pub(crate) fn events(args: &EventArgs) -> Result<(), CliError> {
    let client = admin_client(&args.node)?.with_timeout(LONG_POLL_TIMEOUT + POLL_GRACE);
    block_on(async {
        tokio::select! {
            result = print_events(args, &client) => result,
            // The reader closed the pipe, as `| head -1` does.
            () = reader_gone() => Ok(()),
        }
    })?
}

/// Prints past events. With `--follow`, keeps long-polling for new ones, and retries while the
/// node restarts.
async fn print_events(args: &EventArgs, client: &Client) -> Result<(), CliError> {
    let mut query = EventQuery {
        since: args.since,
        until: args.until,
        author: args.author.clone(),
        only_changes: args.changes,
        kinds: args.kind.clone(),
        ..EventQuery::default()
    };
    let (mut missing, mut disconnected) = (Vec::new(), false);
    loop {
        let path = format!("{}?{}", GetEvents::PATH, query.encode());
        let events = match client.get_json::<Events>(&path).await {
            Ok((_, events)) => events,
            // An `after` cursor shows that an earlier request succeeded, so the address is correct.
            Err(error) if args.follow && query.after.is_some() && is_transient(&error) => {
                if !std::mem::replace(&mut disconnected, true) {
                    print_note(format_args!("the node is not responding; retrying"));
                }
                sleep(RETRY_DELAY).await;
                continue;
            }
            Err(error) => return Err(failed(error)),
        };
        if std::mem::take(&mut disconnected) {
            print_note(format_args!("reconnected to the node"));
        }
        if events.left_off > 0 {
            print_note(format_args!("{} older events are no longer available", events.left_off));
        }
        // Report each missing node once per outage.
        for MissingNode { node, why: reason } in
            events.missing.iter().filter(|entry| !missing.contains(*entry))
        {
            print_note(format_args!("events from {node} are missing: it {reason}"));
        }
        let lines = events.events.iter().map(|event| format_event(event, args.format));
        print(&lines.collect::<Result<String, _>>()?)?;
        if !args.follow && !events.more {
            return Ok(());
        }
        missing = events.missing;
        query.after = Some(events.next);
        // The first request does not wait, so that missing nodes are reported immediately.
        if !events.more {
            query.wait = LONG_POLL_TIMEOUT;
        }
    }
}

fn parse_time_arg(text: &str) -> Result<EventTime, String> {
    if let Some(time) = EventTime::parse_date(text) {
        return Ok(time);
    }
    let age = parse_duration_arg(text);
    age.map(EventTime::Ago).map_err(|error| format!("{error}, or a UTC date such as `2027-01-09`"))
}

/// Whether the error is expected while a node restarts.
pub(super) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Rejected(_, reason) => reason == NODE_STOPPED,
        other => !matches!(other, ClientError::Unauthorized(..) | ClientError::Resolve(..)),
    }
}

fn format_event(event: &Event, format: Format) -> Result<String, CliError> {
    if format == Format::Json {
        return Ok(serde_json::to_string(event).map_err(failed)? + "\n");
    }
    let Event { time, kind, text, seen_by, .. } = event;
    // UTC with second precision: `2026-12-23 03:04:05Z`.
    let time = time.get(..19).map_or(time.clone(), |time| time.replace('T', " ") + "Z");
    Ok(masked(&format!("{time}  {kind:<21} {text}  ({})", seen_by.join(", "))) + "\n")
}
