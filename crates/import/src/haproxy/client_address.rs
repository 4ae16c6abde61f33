//! `http-request set-src`, if it accepts a header only from listed proxies.

use serde_json::{Value, json};

use super::acl::Acls;
use super::condition::Condition;
use super::section::Section;
use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;
use crate::values;

pub(super) const SET_SRC: &str = "http-request set-src";
const ADVICE: &str = "needs a header, a condition that lists your proxies by `src`, and no earlier rule that uses the address; or write `client_ip_header` by hand";

/// Returns the rule settings for a frontend's `set-src`. It may also set `trusted_proxies`.
pub(super) fn translate(
    section: &Section<'_>,
    all: &[Section<'_>],
    output: &mut Output,
) -> Result<Value, Finding> {
    let Some(line) = section.get(SET_SRC) else { return Ok(Value::Null) };
    let source = header_and_proxies(section, output).ok_or_else(|| line.finding(ADVICE))?;
    let (header, proxies) = &source;
    if header != "x-forwarded-for" {
        return Ok(json!({ "client_ip_header": { "name": header, "from": proxies } }));
    }
    for other in all.iter().filter(|other| other.header.name != "backend") {
        let accepts_proxy =
            other.all("bind").iter().any(|bind| bind.peek().contains(&"accept-proxy"));
        if accepts_proxy
            || (other.is_http() && header_and_proxies(other, output).as_ref() != Some(&source))
        {
            return Err(line.finding("`trusted_proxies` applies to all rules; use the same `set-src` in all frontends, without `accept-proxy`"));
        }
    }
    output.node["trusted_proxies"] = proxies.clone();
    output.note_differences(line);
    Ok(Value::Null)
}

/// Returns the header in lowercase, and the networks that may send it.
fn header_and_proxies(section: &Section<'_>, output: &mut Output) -> Option<(String, Value)> {
    let [line] = section.all(SET_SRC)[..] else { return None };
    let acls = Acls::new(section);
    let (words, condition) = acls.split(line, output);
    let [fetch] = words[..] else { return None };
    let (kind, header) = fetch.trim_start_matches("req.").strip_suffix(')')?.split_once('(')?;
    let header = header.trim_end_matches(",-1").to_ascii_lowercase();
    if !is_listed("hdr hdr_ip", kind) || !values::is_token(&header) {
        return None;
    }
    let mut proxies = Vec::new();
    for test in condition.alternatives() {
        match test {
            Condition::Request(test) if !test.clients.is_empty() => proxies.extend(&test.clients),
            _ => return None,
        }
    }
    // tidegate finds the client's address first, whereas the earlier rules see the proxy's address.
    let earlier = section.all("http-request").into_iter().take_while(|rule| rule.name != SET_SRC);
    let is_first = !earlier
        .chain(section.all("tcp-request"))
        .any(|rule| interferes(rule, &header, &acls, output));
    (is_first && proxies.iter().all(|network: &ipnet::IpNet| network.prefix_len() > 0))
        .then(|| (header, values::network_list(&proxies)))
}

/// Whether `rule` uses the address, changes `header`, or can skip the later rules.
fn interferes(rule: &Directive, header: &str, acls: &Acls<'_>, output: &mut Output) -> bool {
    let (words, condition) = acls.split(rule, output);
    let text = words.join(" ").to_ascii_lowercase();
    let mut interferes = rule.name.ends_with("allow")
        || ["src", "%ci", header].iter().any(|part| text.contains(part));
    condition.for_each_test(&mut |test| {
        interferes |= matches!(test, Condition::Request(test) if !test.clients.is_empty())
    });
    interferes
}
