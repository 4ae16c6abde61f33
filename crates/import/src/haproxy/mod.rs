//! The HAProxy importer.

mod acl;
mod actions;
mod backend;
mod certificates;
mod client_address;
mod condition;
mod connection;
mod decide;
mod error_file;
mod frontend;
mod header_edits;
mod health;
mod host_index;
mod log_format;
mod parse;
mod rate_limit;
mod rewrite;
mod run;
mod section;
mod server;
mod statuses;

use std::collections::{BTreeSet, HashMap};

use rate_limit::Tables;
use run::Backend;
use section::{Globals, Section};
use serde_json::Value;

use crate::directive::{Directive, Finding, is_listed};
use crate::output::{Output, Translation};
use crate::source::Source;
use crate::{route, yaml};

/// Global settings that are translated, or that concern only the HAProxy process.
const KNOWN_GLOBALS: &str = "log* chroot user group uid gid daemon debug quiet pidfile stats* maxconn maxpipes nbproc \
    nbthread cpu-map master-worker ulimit-n node description spread-checks tune.* ssl-* ca-base crt-base *setenv \
    hard-stop-after server-state-* nosplice external-check insecure-fork-wanted cpu-policy thread-group* noepoll nokqueue nopoll \
    noreuseport strict-limits zero-warning set-dumpable fd-hard-limit mworker-max-reloads localpeer \
    max-spread-checks maxcompcpuusage maxcomprate maxzlibmem expose-* close-spread-time grace";

/// Translates a HAProxy configuration.
pub fn import(source: &Source) -> Result<Translation, Finding> {
    source.reject_translation()?;
    let mut output = Output::default();
    let headers = parse::parse(source, &mut output)?;
    let (globals, sections) = resolve_sections(&headers, source, &mut output)?;
    let tables = Tables::new(&sections);
    let mut backends = HashMap::new();
    for section in sections.iter().filter(|section| section.header.name != "frontend") {
        let mut routes = Vec::new();
        let mut proxy_protocol = None;
        let keeps_port = keeps_port(section, &sections);
        for port in client_ports(section, &sections) {
            let mut route = backend_route(section, &sections, &globals, port, &mut output);
            proxy_protocol = yaml::remove(&mut route, "proxy_protocol");
            if keeps_port {
                // One upstream serves all ports, and lists its servers with the lowest one.
                route["keep_port"] = true.into();
                routes.push((None, route));
                break;
            }
            routes.push((port, route));
        }
        let content_rule = section
            .all("tcp-request content")
            .into_iter()
            .find(|line| section.header.name == "listen" && line.peek().first() != Some(&"accept"));
        let rules = actions::rules(section, &tables, &mut output);
        let set_src = section.get(client_address::SET_SRC);
        let backend = Backend { rules, routes, proxy_protocol, content_rule, set_src };
        backends.insert(section.name(), backend);
    }
    let mut needing_trust = BTreeSet::new();
    for section in sections.iter().filter(|section| section.header.name != "backend") {
        if frontend::translate(section, &sections, &backends, &tables, &globals, &mut output) {
            needing_trust.extend(section.backend_names().chain([section.name()]));
        }
    }
    let lines: Vec<_> = headers.iter().flat_map(|header| &header.block).collect();
    let http = sections
        .iter()
        .filter(|section| section.is_http() && needing_trust.contains(section.name()));
    output.note_file(&lines, &http.flat_map(|section| section.lines.clone()).collect::<Vec<_>>());
    output.report_leftovers(&headers);
    output.finish(&source.name)
}

/// Lists the ports on which a backend's clients connect, if a server takes its port from them.
/// Otherwise the only entry is `None`.
fn client_ports(backend: &Section<'_>, sections: &[Section<'_>]) -> Vec<Option<u16>> {
    if !backend.all("server").into_iter().any(server::uses_client_port) {
        return vec![None];
    }
    let addresses = connection::client_addresses(backend, sections);
    let ports: BTreeSet<_> = addresses.iter().map(|address| Some(address.port())).collect();
    ports.into_iter().collect()
}

/// Whether a backend serves a port range, and `keep_port` can replace its upstream for each port. The
/// setting applies to a whole TCP rule, so the frontends must use no other backend.
fn keeps_port(backend: &Section<'_>, sections: &[Section<'_>]) -> bool {
    let servers = backend.all("server");
    if backend.is_http()
        || servers.is_empty()
        || !servers.into_iter().all(server::keeps_client_port)
    {
        return false;
    }
    let mut has_range = false;
    for frontend in sections.iter().filter(|section| section.uses_backend(backend.name())) {
        let has_conditions = frontend.all("use_backend").iter().any(|line| line.peek().len() > 1);
        if frontend.is_http() || has_conditions {
            return false;
        }
        has_range |= frontend.all("bind").iter().any(|bind| bind.arg(0).contains('-'));
    }
    has_range
}

/// Returns the settings of a route to this backend. The route is closed if the section may restrict
/// access in a way that it cannot express.
fn backend_route(
    section: &Section<'_>,
    sections: &[Section<'_>],
    globals: &Globals<'_>,
    client_port: Option<u16>,
    output: &mut Output,
) -> Value {
    let mut route = backend::translate(section, sections, globals, client_port, output)
        .unwrap_or_else(|finding| output.close(finding));
    if let Some(finding) = &section.blocker {
        output.close_existing(&mut route, finding.clone());
    }
    if section.header.name == "backend" && connection::access(section, output) != Ok(Value::Null) {
        let advice = "its `tcp-request` rules cannot be translated; move them to the frontend";
        output.close_existing(&mut route, section.header.finding(advice));
    }
    route
}

/// Returns the global settings, and the enabled proxies with their defaults.
fn resolve_sections<'a>(
    headers: &'a [Directive],
    source: &'a Source,
    output: &mut Output,
) -> Result<(Globals<'a>, Vec<Section<'a>>), Finding> {
    let mut globals = Globals { source, lines: Vec::new() };
    let mut defaults: Vec<Section<'a>> = Vec::new();
    let mut proxies = Vec::new();
    for header in headers {
        let named = match header.words()[..] {
            [.., "from", name] => Some(
                defaults
                    .iter()
                    .rfind(|section| section.name() == name)
                    .ok_or_else(|| header.finding("its `defaults` section is not defined"))?,
            ),
            _ => None,
        };
        match header.name.as_str() {
            "global" => globals.lines.extend(&header.block),
            "defaults" => defaults.push(Section::new(header, named, source, output)),
            "frontend" | "backend" | "listen" => {
                proxies.push(Section::new(header, named.or(defaults.last()), source, output))
            }
            "resolvers" => {
                // Docker puts its own name server into /etc/resolv.conf.
                let is_docker = |line: &Directive| line.peek().contains(&"127.0.0.11:53");
                for line in header.children("nameserver").filter(|line| !is_docker(line)) {
                    output.report(line.finding(route::USE_SYSTEM_RESOLVER));
                }
            }
            "userlist" => output
                .report(header.finding("put the users into an htpasswd file for `auth.basic`")),
            // `email-alert` has the note.
            "mailers" => {}
            "peers" => output.report(header.unsupported("cluster")),
            _ => output.report(
                header.finding("this section has no translation; see the table of equivalents"),
            ),
        }
    }
    for line in globals.lines.iter().filter(|line| !is_listed(KNOWN_GLOBALS, &line.name)) {
        output.report(
            line.finding("this global setting has no translation; see the table of equivalents"),
        );
    }
    proxies.retain(|section| section.get("disabled").is_none());
    for section in proxies.extract_if(.., |section| section.serves_only_statistics()) {
        output.note(section.header.finding(route::USE_DASHBOARD));
    }
    Ok((globals, proxies))
}
