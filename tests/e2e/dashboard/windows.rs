//! Many windows in one browser: each shows the current state and can perform actions.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;

use super::browser::{Browser, CHROMIUM, Page};
use super::cluster::cluster;
use crate::harness::backend::Backend;
use crate::harness::node::{Node, SOON};
use crate::harness::{binary, free_port, run, turn};

/// More than the connections that a browser opens to one host.
const WINDOWS: usize = 8;

/// A node with a rule and its backend.
fn node() -> (Backend, Node) {
    let backend = Backend::http("b1");
    let (server, web) = (backend.address(), free_port([0, 0, 0, 0].into()));
    let mut nodes = cluster(1, |ip| {
        format!("  - {{ name: web, listen: \"{ip}:{web}\", backends: [\"{server}\"] }}\n")
    });
    (backend, nodes.remove(0))
}

/// Bans a client from a window, and waits until all `others` list it.
#[track_caller]
fn ban(browser: &Browser, at: &Page, client: &str, others: &[Page]) {
    browser.turn_to(at);
    browser.click("#ban");
    browser.write("#ask input[name=client]", &format!("{client}\n"));
    browser.until("the question is gone", "!document.querySelector('#ask').open");
    let listed = format!("document.querySelector('#bans tbody').innerText.includes('{client}')");
    for page in others {
        browser.turn_to(page);
        browser.until(&format!("{client} is listed"), &listed);
    }
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn every_window_of_one_browser_is_live_and_acts_whichever_closes_or_hangs() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let (_backend, node) = node();
    let browser = Browser::start();
    let open = |_| {
        let page = browser.open(&format!("http://{}/", node.admin));
        browser.until("the page is there", "document.querySelector('#backends summary')");
        assert_eq!(browser.run("return document.hidden"), false, "it is seen");
        page
    };
    let mut pages: Vec<Page> = (0..WINDOWS).map(open).collect();
    ban(&browser, &pages[0], "192.0.2.1", &pages);

    // The most recently opened window holds the stream for all windows.
    browser.close(pages.pop().unwrap());
    ban(&browser, &pages[0], "192.0.2.2", &pages);

    for page in pages.split_off(pages.len() - 2) {
        browser.turn_to(&page);
        browser.run("setTimeout(() => { for (;;); }, 50)");
    }
    ban(&browser, &pages[0], "192.0.2.3", &pages);
}

/// A proxy to a node that can drop connections silently, like a firewall that loses its state.
struct Way {
    address: SocketAddr,
    /// Connections up to this one are dead.
    dead: Arc<AtomicUsize>,
    opened: Arc<AtomicUsize>,
}

impl Way {
    fn to(node: SocketAddr) -> Way {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (dead, opened) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let way = Way { address, dead: Arc::clone(&dead), opened: Arc::clone(&opened) };
        thread::spawn(move || {
            for client in listener.incoming() {
                let (Ok(client), Ok(server)) = (client, TcpStream::connect(node)) else { return };
                let nth = opened.fetch_add(1, SeqCst) + 1;
                let both = [(&client, &server), (&server, &client)];
                for (from, to) in both.map(|(from, to)| (from.try_clone(), to.try_clone())) {
                    let (mut from, mut to, dead) = (from.unwrap(), to.unwrap(), Arc::clone(&dead));
                    thread::spawn(move || {
                        let mut part = [0; 16 * 1024];
                        while let Ok(length @ 1..) = from.read(&mut part) {
                            // A dead connection discards data without notifying either side.
                            if nth > dead.load(SeqCst) && to.write_all(&part[..length]).is_err() {
                                break;
                            }
                        }
                        let _ = to.shutdown(std::net::Shutdown::Write);
                    });
                }
            }
        });
        way
    }

    fn forget_all(&self) {
        self.dead.store(self.opened.load(SeqCst), SeqCst);
    }
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn a_page_whose_connection_has_died_unnoticed_is_live_again_by_itself() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let (_backend, node) = node();
    let way = Way::to(node.admin);
    let browser = Browser::start();
    browser.open(&format!("http://{}/", way.address));
    browser.until("the page is there", "document.querySelector('#backends summary')");
    way.forget_all();
    let admin = format!("http://{}", node.admin);
    run(Command::new(binary()).args(["ban", "192.0.2.1", "--admin", &admin]), SOON);
    let listed = "document.querySelector('#bans tbody').innerText.includes('192.0.2.1')";
    browser.until("the page shows what happened since", listed);
}
