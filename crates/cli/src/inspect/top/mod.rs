//! `tidegate top`: a terminal view of the cluster, refreshed every second.

mod actions;
mod columns;
mod keys;
mod levels;
mod lists;
mod rows;
mod screen;
mod state;
mod terminal;
mod view;

use std::io::{self, IsTerminal};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{sleep, spawn};
use std::time::Duration;

use actions::Action;
use clap::Args;
use keys::{Effect, handle_key};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, KeyEvent, KeyEventKind};
use ratatui::crossterm::style::force_color_output;
use state::State;
use terminal::{Signal, redraw, reinitialize, suspend, watch_signals};
use tidegate_admin::Client;
use tidegate_admin::api_types::{Event, Events};
use tidegate_admin::client::ClientError;
use tidegate_admin::operations::{GetEvents, GetOverview};
use tidegate_admin::overview::Overview;
use tidegate_admin::tables::render_reload_result;

use crate::admin_api::{NodeArgs, admin_client};
use crate::console::{CliError, block_on, failed, is_dumb_terminal};

/// Delay before retrying a node that did not respond.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of recorded changes that the list of events starts with.
const MAX_CHANGES: usize = 200;
/// Duration of a long poll for new events.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// Time allowed beyond the long poll, because the node queries its peers.
const POLL_GRACE: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Debug)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    node: NodeArgs,
}

/// A message from a background thread to the UI loop.
enum Message {
    Key(KeyEvent),
    /// The terminal was resized.
    Resized,
    Signal(Signal),
    Overview(Result<Box<Overview>, String>),
    Events(Vec<Event>),
    ActionFinished(Result<String, ClientError>, Action),
    /// Keyboard input has ended.
    InputClosed,
}

/// Runs `tidegate top`: starts the background threads, runs the UI loop, and restores the
/// terminal.
pub(crate) fn top(args: &TopArgs) -> Result<(), CliError> {
    if is_dumb_terminal() || !(io::stdout().is_terminal() && io::stdin().is_terminal()) {
        let usage = "`top` needs a terminal (`ssh -t`, `docker exec -it`); for one-time output, use \
             `tidegate status`, `rules` or `backends`";
        return Err(CliError::Usage(usage.to_owned()));
    }
    let client = admin_client(&args.node)?;
    // Query once before entering the alternate screen, so that a wrong address produces a normal
    // error message.
    let initial_overview = block_on(fetch_overview(&client))?.map_err(failed)?;
    let (sender, receiver) = channel();
    let spawn_worker = |worker: fn(&Client, &Sender<Message>)| {
        let (client, sender) = (client.clone(), sender.clone());
        spawn(move || worker(&client, &sender));
    };
    spawn_worker(|_, sender| {
        // Without signal handlers, the terminal is still restored on every other exit path.
        let _ = watch_signals(|signal| sender.send(Message::Signal(signal)).is_ok());
    });
    spawn_worker(watch_overview);
    spawn_worker(watch_events);
    // This also installs a panic hook that restores the terminal.
    let mut terminal = ratatui::try_init().map_err(failed)?;
    spawn_worker(|_, sender| read_keys(sender));
    let mut state = State::new(initial_overview);
    state.colored = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    // With `NO_COLOR`, crossterm would reset bold and reverse video at every omitted color.
    force_color_output(true);
    let result = run(&mut terminal, state, &client, &sender, &receiver);
    // Dropping the terminal shows the cursor again.
    drop(terminal);
    ratatui::restore();
    result.map_err(failed)
}

/// The UI loop: draws the screen and handles messages from the background threads until exit.
fn run(
    terminal: &mut DefaultTerminal,
    mut state: State,
    client: &Client,
    sender: &Sender<Message>,
    receiver: &Receiver<Message>,
) -> io::Result<()> {
    loop {
        terminal.draw(|frame| screen::draw(frame, &mut state))?;
        // Handle all pending messages before the next redraw.
        let Ok(first) = receiver.recv() else { return Ok(()) };
        for message in std::iter::once(first).chain(receiver.try_iter()) {
            match message {
                Message::Key(key) => match handle_key(&mut state, key) {
                    Some(Effect::Quit) => return Ok(()),
                    Some(Effect::Suspend) => suspend(terminal)?,
                    Some(Effect::Redraw) => redraw(terminal)?,
                    Some(Effect::Action(action)) => {
                        run_action(client.clone(), action, sender.clone())
                    }
                    None => {}
                },
                Message::Signal(Signal::Terminate) | Message::InputClosed => return Ok(()),
                Message::Signal(Signal::Resumed) => reinitialize(terminal)?,
                Message::Overview(overview) => state.update(overview),
                Message::Events(events) => state.add_events(events),
                Message::ActionFinished(result, action) => state.show_action_result(result, action),
                Message::Resized => {}
            }
        }
    }
}

/// Forwards key presses and resize events to the UI loop until input ends.
fn read_keys(sender: &Sender<Message>) {
    loop {
        let message = match event::read() {
            Ok(event::Event::Key(key)) if key.kind != KeyEventKind::Release => Message::Key(key),
            Ok(event::Event::Resize(..)) => Message::Resized,
            Ok(_) => continue,
            Err(_) => Message::InputClosed,
        };
        let closed = matches!(message, Message::InputClosed);
        if sender.send(message).is_err() || closed {
            return;
        }
    }
}

/// Polls the overview. The node holds each request until its next overview, once per second.
fn watch_overview(client: &Client, sender: &Sender<Message>) {
    loop {
        let overview = match block_on(fetch_overview(client)) {
            Ok(Ok(overview)) => Ok(Box::new(overview)),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("cannot query the node".to_owned()),
        };
        let has_failed = overview.is_err();
        if sender.send(Message::Overview(overview)).is_err() {
            return;
        }
        if has_failed {
            sleep(RETRY_DELAY);
        }
    }
}

async fn fetch_overview(client: &Client) -> Result<Overview, ClientError> {
    client.call::<GetOverview>().await
}

/// Fetches the last day's events, then follows new ones. The cursor stays valid if the node
/// restarts.
fn watch_events(client: &Client, sender: &Sender<Message>) {
    let client = client.clone().with_timeout(LONG_POLL_TIMEOUT + POLL_GRACE);
    let mut cursor = "since=24h".to_owned();
    loop {
        let path = format!("{}?{cursor}&max_changes={MAX_CHANGES}", GetEvents::PATH);
        let Ok(Ok((_, events))) = block_on(client.get_json::<Events>(&path)) else {
            sleep(RETRY_DELAY);
            continue;
        };
        cursor = format!("after={}&wait={}s", events.next, LONG_POLL_TIMEOUT.as_secs());
        if sender.send(Message::Events(events.events)).is_err() {
            return;
        }
    }
}

/// Runs a confirmed action on a background thread.
fn run_action(client: Client, action: Action, sender: Sender<Message>) {
    spawn(move || {
        let result = block_on(async {
            let Some((kind, body)) = action.command() else {
                let config = client.reload(true).await?;
                return Ok(match &config.error {
                    Some(errors) if !config.ok => {
                        format!("rejected; the previous configuration stays active:\n{errors}")
                    }
                    _ => render_reload_result(&config),
                });
            };
            client.run_command(kind, &body).await
        });
        if let Ok(result) = result {
            // The UI may have exited.
            let _ = sender.send(Message::ActionFinished(result, action));
        }
    });
}
