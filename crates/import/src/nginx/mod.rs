//! The nginx importer.

mod cache;
mod catalog;
mod certbot;
mod content_type;
mod error_pages;
mod failover;
mod front_proxy;
mod guards;
mod headers;
mod http;
mod kept;
mod lexer;
mod listener;
mod locations;
mod logs;
mod mirror;
mod parse;
mod proxy;
mod rewrite;
mod routes;
mod scope;
mod script;
mod stream;
mod tls_features;
mod upstream;
mod variables;

use catalog::Context;
use kept::Kept;
pub use kept::file::KEPT_HEADER;
use parse::Parsed;
use scope::Scope;

use crate::directive::{Directive, Finding, Position, is_listed};
use crate::output::{Output, Translation};
use crate::source::Source;

/// Translates a complete configuration, a fragment of one, or the output of `nginx -T`.
pub fn import(source: &Source) -> Result<Translation, Finding> {
    translate(source, None)
}

/// Like [`import`], but routes the locations that cannot be translated to nginx. The result has a
/// configuration in which nginx listens on loopback ports from `first_port` upward.
pub fn import_keeping_nginx(source: &Source, first_port: u16) -> Result<Translation, Finding> {
    translate(source, Some(first_port))
}

fn translate(source: &Source, first_port: Option<u16>) -> Result<Translation, Finding> {
    source.reject_translation()?;
    let Parsed { mut directives, directory, certbot_lines, notes } = parse::parse(source)?;
    // Wrap a fragment in the blocks that would surround it in a complete configuration.
    if contains(&directives, "location") {
        directives = vec![wrap("server", directives, source)];
    }
    if !contains(&directives, "http stream") {
        // Only a stream server has `proxy_pass` outside a location.
        let is_stream = directives.iter().any(|server| contains(&server.block, "proxy_pass"));
        directives = vec![wrap(if is_stream { "stream" } else { "http" }, directives, source)];
    }
    let main = wrap("main", directives, source);
    kept::file::reject_generated(&main)?;
    let mut output = Output::default();
    for note in notes {
        output.note(note);
    }
    let mut kept = Kept::new(&main, first_port);
    // Directives outside `http` and `stream` cannot restrict access, so they close nothing.
    catalog::review(&main, Context::Main, &mut output);
    logs::enable(&main, &mut output);
    let root = Scope::empty(&main, &directory);
    let stream_trusts_proxies = main.children("stream").any(sets_real_ip);
    for block in main.children("http") {
        let certbot_names = certbot::managed_names(block, &certbot_lines, &mut output);
        let mut translator = http::Translator {
            stream_trusts_proxies,
            certbot_names,
            kept: &mut kept,
            output: &mut output,
        };
        translator.translate(&root, block);
    }
    for block in main.children("stream") {
        stream::translate(&root.enter(block, Context::Stream, &mut output), &mut output);
    }
    let http_lines: Vec<_> = main.children("http").flat_map(settings_without_trust).collect();
    output.note_file(&settings(&main), &http_lines);
    output.report_leftovers(&main.block);
    let nginx = kept::file::render(&main, &kept, &directory, source, &mut output);
    if nginx.is_none() && first_port.is_some() {
        output
            .note(main.position.finding("no route leads to nginx, so no file was written for it"));
    }
    Ok(Translation { nginx, ..output.finish(&source.name)? })
}

/// Lists a block and its directives, without the content of blocks such as `map` and `upstream`.
fn settings(block: &Directive) -> Vec<&Directive> {
    let mut lines = vec![block];
    if is_listed("main http stream server location if", &block.name) {
        lines.extend(block.block.iter().flat_map(settings));
    }
    lines
}

/// Lists the settings of the proxying servers that drop the forwarded headers of a proxy in front.
fn settings_without_trust(http: &Directive) -> Vec<&Directive> {
    let (mut servers, shared): (Vec<_>, Vec<_>) =
        http.block.iter().partition(|line| line.name == "server");
    servers.retain(|server| http::has_backends(server) && !front_proxy::passes_headers(server));
    if servers.is_empty() || contains(&http.block, "set_real_ip_from") {
        return Vec::new();
    }
    shared.into_iter().chain(servers).flat_map(settings).collect()
}

fn contains(directives: &[Directive], names: &str) -> bool {
    directives.iter().any(|directive| is_listed(names, &directive.name))
}

fn sets_real_ip(directive: &Directive) -> bool {
    directive.name == "set_real_ip_from" || directive.block.iter().any(sets_real_ip)
}

fn wrap(name: &str, block: Vec<Directive>, source: &Source) -> Directive {
    let mut directive = Directive::new(Position::of_file(&source.name), vec![name.to_owned()]);
    directive.block = block;
    directive
}
