//! `tidegate top` in a real terminal.

use std::process::Command;

use crate::harness::node::{Node, SOON};
use crate::harness::terminal::Terminal;
use crate::harness::trio::Trio;
use crate::harness::{binary, signal, try_run, turn, until};

/// What programs write to take the whole screen and to give it back.
const SCREEN: [&str; 2] = ["\x1b[?1049h", "\x1b[?1049l"];

/// How text is coloured, whichever the colour.
const COLOR: &str = "\x1b[38;5;";

fn top(node: &Node) -> Command {
    let mut command = Command::new(binary());
    command.args(["top", "--admin", &format!("http://{}", node.admin)]).env_remove("NO_COLOR");
    command
}

/// Waits until all of `words` were written. Ctrl-L has the whole screen drawn, and not only what differs.
#[track_caller]
fn wait_for(terminal: &mut Terminal, words: &[&str]) -> String {
    let mut all = String::new();
    let what = format!("the screen shows {words:?}");
    until(&what, SOON, || {
        terminal.press("\x0c");
        all += &terminal.take();
        words.iter().all(|word| all.contains(word)).then_some(())
    });
    all
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn top_shows_the_cluster_and_leaves_the_terminal_as_it_was() {
    let Some(_turn) = turn(&[]) else { return };
    let mut trio = Trio::start(&[]);
    let mut terminal = Terminal::start(&mut top(&trio.nodes[0]), 80, 24);
    let screen = wait_for(&mut terminal, &["Backends", "Quit", "n1"]);
    assert!(screen.contains(SCREEN[0]) && !terminal.is_cooked());
    terminal.press("5");
    wait_for(&mut terminal, &["n2", "n3"]);

    // A lost node, by itself and in colour; and the asked one, which restarts.
    trio.nodes[2].kill();
    wait_for(&mut terminal, &["failed", COLOR]);
    trio.nodes[0].relaunch();
    wait_for(&mut terminal, &["stale"]);
    // Its rule listens on a port of its own: so says the verdict, once there is one again.
    wait_for(&mut terminal, &["different", "configuration"]);

    // No shell could go on with it here, so that it is not stopped.
    terminal.press("\x1a");
    wait_for(&mut terminal, &[SCREEN[1], SCREEN[0]]);

    signal(terminal.child.id(), libc::SIGTERM);
    let (status, _) = until("it ends", SOON, || terminal.child.try_wait().unwrap());
    assert!(status.success(), "{status}");
    let rest = wait_for(&mut terminal, &[SCREEN[1], "\x1b[?25h"]);
    assert!(terminal.is_cooked(), "{rest:?}");

    let output = try_run(&mut top(&trio.nodes[0]), SOON).unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("needs a terminal"));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn top_changes_what_the_cluster_does_after_a_question() {
    let Some(_turn) = turn(&[]) else { return };
    let trio = Trio::start(&[]);
    let mut terminal = Terminal::start(top(&trio.nodes[1]).env("NO_COLOR", "1"), 100, 30);
    let mut all = wait_for(&mut terminal, &["Backends"]);
    let bans = || trio.nodes[2].view("bans")["bans"].to_string();
    terminal.press("b203.0.113.7 10m\r");
    until("the ban holds at another node", SOON, || bans().contains("203.0.113.7").then_some(()));
    terminal.press("7");
    // Beside it stands how much of its time is left.
    all += &wait_for(&mut terminal, &["203.0.113.7", "9m5"]);
    terminal.press("uy");
    until("it is lifted", SOON, || (!bans().contains("203.0.113.7")).then_some(()));
    terminal.press("2dy");
    let state = |node: &Node| node.view("backends").to_string().contains("\"drain\"");
    until("a backend is drained", SOON, || state(&trio.nodes[0]).then_some(()));
    terminal.press("q");
    until("it ends", SOON, || terminal.child.try_wait().unwrap());
    all += &terminal.take();
    assert!(!all.contains(COLOR), "{all:?}");
}
