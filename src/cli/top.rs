//! `tidegate top`: the overview of the cluster in a terminal, anew every second.

mod columns;
mod keys;
mod levels;
mod lists;
mod actions;
mod rows;
mod screen;
mod state;
mod terminal;
mod view;

use std::io::{self, IsTerminal};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{sleep, spawn};
use std::time::Duration;

use clap::Args;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, KeyEvent, KeyEventKind};
use ratatui::crossterm::style::force_color_output;
use crate::admin::Client;
use crate::admin::api_types::{Event, Events};
use crate::admin::client::ClientError;
use crate::admin::overview::Overview;
use crate::admin::tables::reloaded;

use super::console::{Fault, block_on, failed, is_dumb};
use super::admin_api::{NodeArgs, client};
use keys::{Wish, press};
use actions::Order;
use state::State;
use terminal::{Signal, redraw, suspend, take_again, watch_signals};

/// Between two tries of a node that does not answer.
const AGAIN: Duration = Duration::from_secs(1);
/// How long a node may hold the question for the next events.
const WAIT: Duration = Duration::from_secs(20);
/// How long it may take beyond that: it asks its peers.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Debug)]
pub(super) struct TopArgs {
    #[command(flatten)]
    node: NodeArgs,
}

/// What the threads beside the screen tell it.
enum News {
    Key(KeyEvent),
    /// The terminal has another size.
    Resized,
    Signal(Signal),
    Overview(Result<Box<Overview>, String>),
    Events(Vec<Event>),
    Done(Result<String, ClientError>, Order),
    /// No more keys will come.
    Closed,
}

pub(super) fn top(args: &TopArgs) -> Result<(), Fault> {
    if is_dumb() || !(io::stdout().is_terminal() && io::stdin().is_terminal()) {
        let what = "`top` needs a terminal (`ssh -t`, `docker exec -it`); for one-time output, use \
             `tidegate status`, `rules` or `backends`";
        return Err(Fault::Usage(what.to_owned()));
    }
    let client = client(&args.node)?;
    // Asked once before the screen is taken, so that a wrong address is told as by other commands.
    let first = block_on(overview(&client))?.map_err(failed)?;
    let (sender, news) = channel();
    let beside = |work: fn(&Client, &Sender<News>)| {
        let (client, sender) = (client.clone(), sender.clone());
        spawn(move || work(&client, &sender));
    };
    beside(|_, sender| {
        // A terminal whose signals cannot be watched is restored by all other ways.
        let _ = watch_signals(|signal| sender.send(News::Signal(signal)).is_ok());
    });
    beside(watch_overview);
    beside(watch_events);
    // Restores the terminal in a panic as well.
    let mut terminal = ratatui::try_init().map_err(failed)?;
    beside(|_, sender| read_keys(sender));
    let mut state = State::new(first);
    state.colored = std::env::var_os("NO_COLOR").is_none_or(|set| set.is_empty());
    // crossterm would heed it by resetting bold and reversed text with every colour that it leaves out.
    force_color_output(true);
    let done = run(&mut terminal, state, &client, &sender, &news);
    // Its cursor is shown again when it is dropped.
    drop(terminal);
    ratatui::restore();
    done.map_err(failed)
}

fn run(
    terminal: &mut DefaultTerminal,
    mut state: State,
    client: &Client,
    sender: &Sender<News>,
    news: &Receiver<News>,
) -> io::Result<()> {
    loop {
        terminal.draw(|frame| screen::draw(frame, &mut state))?;
        // All that has come meanwhile is drawn at once.
        let Ok(first) = news.recv() else { return Ok(()) };
        for news in std::iter::once(first).chain(news.try_iter()) {
            match news {
                News::Key(key) => match press(&mut state, key) {
                    Some(Wish::Quit) => return Ok(()),
                    Some(Wish::Suspend) => suspend(terminal)?,
                    Some(Wish::Redraw) => redraw(terminal)?,
                    Some(Wish::Order(order)) => carry_out(client.clone(), order, sender.clone()),
                    None => {}
                },
                News::Signal(Signal::End) | News::Closed => return Ok(()),
                News::Signal(Signal::GoneOn) => take_again(terminal)?,
                News::Overview(overview) => state.take(overview),
                News::Events(events) => state.take_events(events),
                News::Done(done, order) => state.done(done, order),
                News::Resized => {}
            }
        }
    }
}

fn read_keys(sender: &Sender<News>) {
    loop {
        let news = match event::read() {
            Ok(event::Event::Key(key)) if key.kind != KeyEventKind::Release => News::Key(key),
            Ok(event::Event::Resize(..)) => News::Resized,
            Ok(_) => continue,
            Err(_) => News::Closed,
        };
        let closed = matches!(news, News::Closed);
        if sender.send(news).is_err() || closed {
            return;
        }
    }
}

/// The node answers with its next overview, so this asks once a second.
fn watch_overview(client: &Client, sender: &Sender<News>) {
    loop {
        let overview = match block_on(overview(client)) {
            Ok(Ok(overview)) => Ok(Box::new(overview)),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("cannot query the node".to_owned()),
        };
        let failed = overview.is_err();
        if sender.send(News::Overview(overview)).is_err() {
            return;
        }
        if failed {
            sleep(AGAIN);
        }
    }
}

async fn overview(client: &Client) -> Result<Overview, ClientError> {
    client.view::<Overview>("/api/v1/overview").await.map(|(_, overview)| overview)
}

/// Those of the last day, then each as it happens. A node that has restarted goes on where it was.
fn watch_events(client: &Client, sender: &Sender<News>) {
    let client = client.clone().with_timeout(WAIT + PATIENCE);
    let mut place = "since=24h".to_owned();
    loop {
        let path = format!("/api/v1/events?{place}");
        let Ok(Ok((_, events))) = block_on(client.view::<Events>(&path)) else {
            sleep(AGAIN);
            continue;
        };
        place = format!("after={}&wait={}s", events.next, WAIT.as_secs());
        if sender.send(News::Events(events.events)).is_err() {
            return;
        }
    }
}

/// Has the node carry out what was confirmed, beside the screen.
fn carry_out(client: Client, order: Order, sender: Sender<News>) {
    spawn(move || {
        let done = block_on(async {
            let Some((kind, body)) = order.command() else {
                let config = client.reload().await?;
                return Ok(match &config.error {
                    Some(faults) if !config.ok => {
                        format!("rejected; the previous configuration stays active:\n{faults}")
                    }
                    _ => reloaded(&config),
                });
            };
            client.run_command(kind, &body).await
        });
        if let Ok(done) = done {
            // The screen may be gone.
            let _ = sender.send(News::Done(done, order));
        }
    });
}
