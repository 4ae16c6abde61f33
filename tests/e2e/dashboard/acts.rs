//! Operator actions, performed through the dashboard UI.

use serde_json::Value;

use super::browser::{Browser, CHROMIUM};
use super::cluster::cluster;
use super::legible::assert_explained;
use crate::harness::backend::Backend;
use crate::harness::node::{Node, SOON};
use crate::harness::{free_port, turn, until};

/// Confirms the page's prompts until it shows `expected`.
#[track_caller]
fn agree(browser: &Browser, expected: &str) {
    browser.click("#ask .act");
    let said = "document.querySelector('#ask output').textContent";
    browser.until(&format!("it says `{expected}`"), &format!("{said}.includes({expected:?})"));
}

/// Waits for the dialog to close, which happens once the node has applied the action.
#[track_caller]
fn gone(browser: &Browser) {
    browser.until("the question is gone", "!document.querySelector('#ask').open");
}

#[track_caller]
fn until_it_has(node: &Node, view: &str, what: &str, has: impl Fn(&Value) -> bool) {
    until(what, SOON, || has(&node.view(view)).then_some(()));
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn an_operator_bans_reloads_and_is_asked_twice_about_a_last_backend() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let [web, more] = [free_port([0, 0, 0, 0].into()), free_port([0, 0, 0, 0].into())];
    let server = backend.address();
    let mut nodes = cluster(2, |ip| {
        format!("  - {{ name: web, listen: \"{ip}:{web}\", backends: [\"{server}\"] }}\n")
    });
    let browser = Browser::start();
    let page = browser.open(&format!("http://{}/", nodes[0].admin));
    browser.turn_to(&page);
    browser.until("the page is there", "document.querySelector('#backends summary')");

    // The last backend needs a second confirmation, and canceling changes nothing.
    browser.click("#backends summary");
    let drained =
        |count| move |status: &Value| status["overlay"].as_array().map(Vec::len) == Some(count);
    for sure in [false, true] {
        browser.click("#backends button[data-act=drain]");
        agree(&browser, "This is the last available backend of web");
        assert!(drained(0)(&nodes[0].view("status")), "it was only asked");
        browser.click(if sure { "#ask .act" } else { "#ask .cancel" });
        gone(&browser);
    }
    until_it_has(&nodes[1], "status", "it is drained everywhere", drained(1));
    browser.click("#backends button[data-act=undrain]");
    browser.click("#ask .act");
    gone(&browser);
    until_it_has(&nodes[1], "status", "it is back everywhere", drained(0));
    // A collapsed group keeps no content that could become stale.
    browser.click("#backends summary");
    browser.until("its rows are gone", "!document.querySelector('#backends tbody tr')");

    // Ban an unlisted client. A very large network needs confirmation, again if the network
    // changes.
    let banned = |client: Option<&'static str>| {
        move |bans: &Value| match (client, bans["bans"].as_array().map(Vec::as_slice)) {
            (None, Some([])) => true,
            (Some(client), Some([ban])) => {
                ban["client"] == client && ban["left_s"].as_f64() < Some(1800.0)
            }
            _ => false,
        }
    };
    browser.click("#ban");
    browser.write("#ask input[name=client]", "nobody");
    agree(&browser, "nobody");
    browser.run("document.querySelector('#ask input[name=client]').value = ''");
    browser.write("#ask input[name=client]", "10.0.0.0/7");
    agree(&browser, "a large part of the address space");
    browser.run("document.querySelector('#ask input[name=client]').value = ''");
    browser.write("#ask input[name=client]", "0.0.0.0/1");
    agree(&browser, "a large part of the address space");
    for field in ["client", "for"] {
        browser.run(&format!("document.querySelector('#ask input[name={field}]').value = ''"));
    }
    browser.write("#ask input[name=for]", "30m");
    browser.write("#ask input[name=client]", "192.0.2.0/24\n");
    gone(&browser);
    until_it_has(&nodes[1], "bans", "it is banned everywhere", banned(Some("192.0.2.0/24")));
    let listed = "document.querySelector('#bans tbody').innerText.includes('192.0.2.0/24')";
    browser.until("the page lists it", listed);
    assert_explained(&browser);
    browser.click("#bans button[data-act=unban]");
    browser.click("#ask .act");
    gone(&browser);
    until_it_has(&nodes[1], "bans", "the ban is lifted everywhere", banned(None));

    // A reload reports the changes, or all errors.
    let before = nodes[0].body().to_owned();
    let with = |rule: String| before.replacen("rules:\n", &format!("rules:\n{rule}"), 1);
    let rule = |rest: &str| format!("  - {{ name: more, listen: \"127.0.0.1:{more}\", {rest} }}\n");
    nodes[0].replace(&with(rule(&format!("backends: [\"{server}\"]"))));
    browser.click("#reload");
    agree(&browser, "Rule more added");
    browser.click("#ask .cancel");
    nodes[0].replace(&with(rule(&format!("balance: fairly, weihgt: 3, backends: [\"{server}\"]"))));
    browser.click("#reload");
    agree(&browser, "Reload rejected");
    let said = browser.run("return document.querySelector('#ask output').innerText");
    let said = said.as_str().unwrap();
    assert!(said.contains("fairly") && said.contains("weihgt"), "{said}");
    browser.click("#ask .cancel");
    nodes[0].replace(&before);
    browser.click("#reload");
    agree(&browser, "Rule more removed");
    browser.click("#ask .cancel");
    assert_eq!(nodes[0].view("rules")["rules"].as_array().map(Vec::len), Some(1));
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn a_drain_asks_with_the_names_of_all_rules_that_have_the_address() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let server = backend.address();
    let ports = [free_port([0, 0, 0, 0].into()), free_port([0, 0, 0, 0].into())];
    let nodes = cluster(1, |ip| {
        let rule = |name, port, host: String| {
            let to = format!("{host}:{}", server.port());
            format!("  - {{ name: {name}, listen: \"{ip}:{port}\", backends: [\"{to}\"] }}\n")
        };
        rule("web", ports[0], server.ip().to_string())
            + &rule("other", ports[1], "localhost".into())
    });
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    browser
        .until("the page is there", "document.querySelectorAll('#backends summary').length === 2");
    browser.run("[...document.querySelectorAll('#backends summary')].find(one => one.textContent.startsWith('web')).click()");
    browser.click("#backends details[open] button[data-act=drain]");
    let question = browser.run("return document.querySelector('#ask p').innerText");
    let question = question.as_str().unwrap();
    assert!(["web", "other"].iter().all(|rule| question.contains(rule)), "{question}");
}
