//! Many windows in one browser: each shows the current state and can perform actions.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use super::browser::{Browser, CHROMIUM, Page};
use super::cluster::start_cluster;
use crate::harness::backend::Backend;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{acquire_permit, binary, free_port, run};

/// More than the connections that a browser opens to one host.
const WINDOW_COUNT: usize = 8;

/// Starts a backend and a node with one rule for it.
fn start_node() -> (Backend, Node) {
    let backend = Backend::http("b1");
    let (server, web) = (backend.address(), free_port([0, 0, 0, 0].into()));
    let mut nodes = start_cluster(1, |ip| {
        format!("  - {{ name: web, listen: \"{ip}:{web}\", backends: [\"{server}\"] }}\n")
    });
    (backend, nodes.remove(0))
}

/// Bans a client from `window`, and waits until all `observers` list it.
#[track_caller]
fn ban_from_window(browser: &Browser, window: &Page, client: &str, observers: &[Page]) {
    browser.switch_to(window);
    browser.click("#ban");
    browser.type_into("#ask input[name=client]", &format!("{client}\n"));
    browser.wait_until("the dialog is closed", "!document.querySelector('#ask').open");
    let listed = format!("document.querySelector('#bans tbody').innerText.includes('{client}')");
    for page in observers {
        browser.switch_to(page);
        browser.wait_until(&format!("{client} is listed"), &listed);
    }
}

/// Dashboard windows share one event stream. A new ban must still reach every window after the
/// window that holds the stream closes, and after other windows hang.
#[test]
#[ignore = "release: needs chromium"]
fn windows_stay_live_when_others_close_or_hang() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (_backend, node) = start_node();
    let browser = Browser::start();
    let open = |_| {
        let page = browser.open(&format!("http://{}/", node.admin));
        browser.wait_until("the page has loaded", "document.querySelector('#backends summary')");
        assert_eq!(browser.run_script("return document.hidden"), false, "the window is visible");
        page
    };
    let mut pages: Vec<Page> = (0..WINDOW_COUNT).map(open).collect();
    ban_from_window(&browser, &pages[0], "192.0.2.1", &pages);

    // The most recently opened window holds the stream for all windows.
    browser.close(pages.pop().unwrap());
    ban_from_window(&browser, &pages[0], "192.0.2.2", &pages);

    for page in pages.split_off(pages.len() - 2) {
        browser.switch_to(&page);
        browser.run_script(
            "(window.hang = new BroadcastChannel('hang')).onmessage = () => { for (;;); }",
        );
    }
    // The driver would block if a page hung during one of its commands.
    browser.switch_to(&pages[0]);
    browser.run_script("new BroadcastChannel('hang').postMessage(null)");
    ban_from_window(&browser, &pages[0], "192.0.2.3", &pages);
}

#[test]
#[ignore = "release: needs chromium"]
fn dialog_stays_open_after_the_previous_one_was_dismissed() {
    // A dialog closes 1.2 s after its action succeeds. Timers fire in order, even on a slow host.
    const REOPEN: &str = "
        const dialog = document.querySelector('#ask');
        const sleep = delay => new Promise(resolve => setTimeout(resolve, delay));
        dialog.querySelector('form').requestSubmit();
        while (!dialog.querySelector('output').textContent) await sleep(10);
        dialog.close();
        document.querySelector('#ban').click();
        await sleep(1300);
        return dialog.open;";
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (_backend, node) = start_node();
    let browser = Browser::start();
    browser.open(&format!("http://{}/", node.admin));
    browser.wait_until("the page has loaded", "document.querySelector('#backends summary')");
    browser.click("#ban");
    browser.type_into("#ask input[name=client]", "192.0.2.1");
    assert_eq!(browser.run_async_script(REOPEN), true);
}

/// A proxy to a node that can drop connections silently, like a firewall that loses its state.
struct BlackholeProxy {
    address: SocketAddr,
    /// Connections numbered up to this value discard all data.
    last_dropped: Arc<AtomicUsize>,
    opened: Arc<AtomicUsize>,
}

impl BlackholeProxy {
    /// Starts a proxy that delays the first event of every event stream by `first_event_delay`.
    fn start(node: SocketAddr, first_event_delay: Duration) -> BlackholeProxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (last_dropped, opened) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let proxy = BlackholeProxy {
            address,
            last_dropped: Arc::clone(&last_dropped),
            opened: Arc::clone(&opened),
        };
        thread::spawn(move || {
            for client in listener.incoming() {
                let (Ok(client), Ok(server)) = (client, TcpStream::connect(node)) else { return };
                let connection_number = opened.fetch_add(1, SeqCst) + 1;
                let directions = [(&client, &server), (&server, &client)];
                for (from, to) in directions.map(|(from, to)| (from.try_clone(), to.try_clone())) {
                    let (mut from, mut to, last_dropped) =
                        (from.unwrap(), to.unwrap(), Arc::clone(&last_dropped));
                    thread::spawn(move || {
                        let mut buffer = [0; 16 * 1024];
                        while let Ok(length @ 1..) = from.read(&mut buffer) {
                            // A dead connection discards data without notifying either side.
                            if connection_number > last_dropped.load(SeqCst)
                                && forward(&mut to, &buffer[..length], first_event_delay).is_err()
                            {
                                break;
                            }
                        }
                        let _ = to.shutdown(std::net::Shutdown::Write);
                    });
                }
            }
        });
        proxy
    }

    /// Makes all open connections discard data silently. New connections still work.
    fn drop_existing_connections(&self) {
        self.last_dropped.store(self.opened.load(SeqCst), SeqCst);
    }
}

/// Writes `data`, and pauses for `delay` after the headers if it starts an event stream.
fn forward(to: &mut TcpStream, data: &[u8], delay: Duration) -> std::io::Result<()> {
    let head_end = data.windows(4).position(|bytes| bytes == b"\r\n\r\n").map_or(0, |at| at + 4);
    let (head, rest) = data.split_at(head_end);
    to.write_all(head)?;
    if head.starts_with(b"HTTP/") && String::from_utf8_lossy(head).contains("text/event-stream") {
        thread::sleep(delay);
    }
    to.write_all(rest)
}

/// The first update is the largest. Windows must not keep restarting the stream before it arrives.
#[test]
#[ignore = "release: needs chromium"]
fn windows_load_when_the_first_update_is_slow() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (_backend, node) = start_node();
    let proxy = BlackholeProxy::start(node.admin, Duration::from_secs(4));
    let browser = Browser::start();
    for page in [(); 2].map(|()| browser.open(&format!("http://{}/", proxy.address))) {
        browser.switch_to(&page);
        browser.wait_until("the page has loaded", "document.querySelector('#backends summary')");
    }
}

#[test]
#[ignore = "release: needs chromium, and waits for a timeout"]
fn page_reconnects_after_silent_connection_loss() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (_backend, node) = start_node();
    let proxy = BlackholeProxy::start(node.admin, Duration::ZERO);
    let browser = Browser::start();
    browser.open(&format!("http://{}/", proxy.address));
    browser.wait_until("the page has loaded", "document.querySelector('#backends summary')");
    proxy.drop_existing_connections();
    let admin = format!("http://{}", node.admin);
    run(Command::new(binary()).args(["ban", "192.0.2.1", "--admin", &admin]), DEFAULT_TIMEOUT);
    let listed = "document.querySelector('#bans tbody').innerText.includes('192.0.2.1')";
    browser.wait_until("the page shows the new ban", listed);
}
