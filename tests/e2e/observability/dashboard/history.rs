//! The changes in the event list, with their authors.

use super::browser::{Browser, CHROMIUM};
use super::legibility::assert_legible;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::temp_dir;
use crate::harness::{acquire_permit, free_port};

#[test]
#[ignore = "needs chromium"]
fn lists_the_authors_of_changes_from_before_a_restart() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (dir, port) = (temp_dir(), free_port([127, 0, 0, 1].into()));
    let config = format!(
        "state_dir: {}/state\nrules:\n  - {{ name: web, listen: '127.0.0.1:{port}', protocol: http, \
         routes: [{{ respond: 204 }}] }}\n",
        dir.path().display()
    );
    let mut node = Node::start(Host::local(), "lb", &config);
    let (created, token) = (node.cli("tokens create alice --role admin"), dir.path().join("token"));
    std::fs::write(&token, created.unwrap().lines().next().unwrap()).unwrap();
    node.cli(&format!("ban 203.0.113.7 --token-file {}", token.display())).unwrap();
    node.cli("purge --tag <i>news").unwrap();
    node.kill();
    node.relaunch();
    node.wait_ready();

    let browser = Browser::start();
    browser.open(&format!("http://{}/", node.admin));
    let cells = |name: &str| {
        format!(
            "[...document.querySelectorAll('#events [data-name={name}]')]\
             .map(cell => cell.textContent).join('|')"
        )
    };
    let authors = cells("Author");
    browser
        .wait_until("all authors appear", &format!("{authors} === '|127.0.0.1|alice|127.0.0.1'"));
    let messages = browser.run_script(&format!("return {}", cells("Message"))).to_string();
    assert!(messages.contains("|purged: tag <i>news|"), "{messages}");
    assert_legible(&browser, "the history");
    browser.set_filter("alice banned");
    browser.wait_until("the filter finds the author", &format!("{authors} === 'alice'"));
}
