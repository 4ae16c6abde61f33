//! `tidegate top` in a real terminal.

use std::process::Command;

use crate::harness::node::{Node, SOON};
use crate::harness::terminal::Terminal;
use crate::harness::trio::Trio;
use crate::harness::{binary, signal, try_run, turn, until};

/// The escape sequences that enter and leave the alternate screen.
const SCREEN: [&str; 2] = ["\x1b[?1049h", "\x1b[?1049l"];

/// The common prefix of all text color escape sequences.
const COLOR: &str = "\x1b[38;5;";

fn top(node: &Node) -> Command {
    let mut command = Command::new(binary());
    command.args(["top", "--admin", &format!("http://{}", node.admin)]).env_remove("NO_COLOR");
    command
}

/// Waits until all `words` have been written. Ctrl-L forces a full redraw.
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

    // A failed node appears automatically and in color. Then the queried node restarts.
    trio.nodes[2].kill();
    wait_for(&mut terminal, &["failed", COLOR]);
    trio.nodes[0].relaunch();
    wait_for(&mut terminal, &["stale"]);
    // Its rule listens on a different port, which the verdict reports once it is available again.
    wait_for(&mut terminal, &["different", "configuration"]);

    // Ctrl-Z must not suspend the process, because there is no shell to resume it.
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
    // The ban is shown with its remaining time.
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
