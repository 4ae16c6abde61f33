//! `tidegate events`: what happened in the whole cluster, and what happens from now on.

use std::time::Duration;

use clap::Args;
use crate::admin::api_types::{Event, Events, NodeMissing};
use crate::admin::node_api::STOPPED;
use crate::admin::{Client, ClientError};
use crate::base::text::masked;
use crate::net::reader_gone;
use tokio::time::sleep;

use super::console::{Fault, block_on, failed, print, remark};
use super::admin_api::{Format, JsonArgs, NodeArgs, client, duration};

/// How long a node may hold a request until there is an event.
const WAIT: Duration = Duration::from_secs(20);
/// How long a node may take beyond that: it asks its peers.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two tries at a node that does not answer.
const AGAIN: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
pub(super) struct EventArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Keep printing new events, and reconnect if the node restarts
    #[arg(long, short)]
    follow: bool,
    /// Show events from this far back
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    since: Duration,
    /// Show only events of this kind, such as `backend_down` or `node_failed`. May be repeated
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    kind: Vec<String>,
    /// Print text or one JSON object per line
    #[arg(long, value_enum, default_value_t = Format::Table, default_value_if("json", "true", "json"))]
    format: Format,
    #[command(flatten)]
    _json: JsonArgs,
}

pub(super) fn events(args: &EventArgs) -> Result<(), Fault> {
    let client = client(&args.node)?.with_timeout(WAIT + PATIENCE);
    block_on(async {
        tokio::select! {
            done = read(args, &client) => done,
            // Whoever followed has seen enough: `| head -1`.
            () = reader_gone() => Ok(()),
        }
    })?
}

async fn read(args: &EventArgs, client: &Client) -> Result<(), Fault> {
    let mut place = format!("since={}s", args.since.as_secs());
    let (mut missing, mut away) = (Vec::new(), false);
    loop {
        let events = match client.view::<Events>(&path(args, &place)).await {
            Ok((_, events)) => events,
            Err(error) if args.follow && place.starts_with("after") && passes(&error) => {
                if !std::mem::replace(&mut away, true) {
                    remark(format_args!("the node is not responding; retrying"));
                }
                sleep(AGAIN).await;
                continue;
            }
            Err(error) => return Err(failed(error)),
        };
        if std::mem::take(&mut away) {
            remark(format_args!("reconnected to the node"));
        }
        if events.left_off > 0 {
            remark(format_args!("{} older events are no longer available", events.left_off));
        }
        // Said once for as long as it lasts.
        for NodeMissing { node, why } in events.missing.iter().filter(|of| !missing.contains(*of)) {
            remark(format_args!("events from {node} are missing: it {why}"));
        }
        for event in &events.events {
            print(&written(event, args.format)?)?;
        }
        if !args.follow {
            return Ok(());
        }
        missing = events.missing;
        place = format!("after={}", events.next);
    }
}

/// What to ask for. The first answer comes at once, so that it is seen who is missing.
fn path(args: &EventArgs, place: &str) -> String {
    let kinds =
        if args.kind.is_empty() { String::new() } else { format!("&kind={}", args.kind.join(",")) };
    let wait = if place.starts_with("after") { WAIT.as_secs() } else { 0 };
    format!("/api/v1/events?{place}&wait={wait}s{kinds}")
}

/// Whether a node that is restarted answers so for a while.
fn passes(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(_, why) => why == STOPPED,
        other => !matches!(other, ClientError::Token(..) | ClientError::NoAddress(..)),
    }
}

fn written(event: &Event, format: Format) -> Result<String, Fault> {
    if format == Format::Json {
        return Ok(serde_json::to_string(event).map_err(failed)? + "\n");
    }
    let Event { time, kind, text, seen_by, .. } = event;
    // To the second, and of UTC: `2026-12-23 03:04:05Z`.
    let time = time.get(..19).map_or(time.clone(), |time| time.replace('T', " ") + "Z");
    Ok(masked(&format!("{time}  {kind:<21} {text}  ({})", seen_by.join(", "))) + "\n")
}
