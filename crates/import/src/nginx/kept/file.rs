//! Writes the configuration of the nginx that `--keep-nginx` leaves behind tidegate.
//!
//! A kept server stays complete, because `try_files`, `index` and `error_page` redirect within it.

use std::collections::BTreeSet;
use std::path::Path;

use super::{CLIENT_HEADER, Kept, Origin};
use crate::differences::closes_connection;
use crate::directive::{Directive, Finding, is_listed};
use crate::nginx::catalog::includes_stock_parameters;
use crate::nginx::parse::ASSUMED_STOCK;
use crate::output::Output;
use crate::source::Source;

/// The first line of every configuration that is written for a kept nginx.
pub const KEPT_HEADER: &str = "# Written by `tidegate import nginx --keep-nginx`.\n";

/// The directives whose work moves to tidegate, or that each kept server gets in another form.
const REPLACED: &str =
    "stream listen ssl ssl_* http2 http3* quic_* set_real_ip_from real_ip_* absolute_redirect";
/// The variables that would describe the loopback connection. A `map` provides the client's values.
const VARIABLES: [&str; 3] = ["scheme", "https", "server_port"];
/// The directives whose files nginx looks for next to its main configuration file.
const RELATIVE_FILES: &str = "include auth_basic_user_file *_ssl_certificate *_ssl_certificate_key *_ssl_trusted_certificate *_ssl_crl";
const NO_CLIENT_PORT: &str = "the kept nginx receives only the client's address, so `$remote_port` and `REMOTE_PORT` are empty";

/// Returns the configuration, or `None` if no server is kept. A fragment yields a fragment.
pub(in crate::nginx) fn render(
    main: &Directive,
    kept: &Kept,
    directory: &Path,
    source: &Source,
    output: &mut Output,
) -> Option<String> {
    if kept.servers.is_empty() {
        return None;
    }
    let mut writer =
        Writer { kept, directory, source, output, text: KEPT_HEADER.to_owned(), depth: 0 };
    for directive in &main.block {
        if directive.name == "http" { writer.http(directive) } else { writer.directive(directive) }
    }
    Some(writer.text)
}

/// Fails if `main` contains a file that [`render`] wrote. Unlike the header, the `map` survives edits.
pub(in crate::nginx) fn reject_generated(main: &Directive) -> Result<(), Finding> {
    for directive in main.tree() {
        if directive.name == "map" && directive.peek() == ["$server_port", "$tidegate_scheme"] {
            return Err(directive.position.finding(
                "the importer generated this file for a kept nginx, so it lacks the public listeners \
                 and certificates; edit it and tidegate's configuration directly, or import the \
                 original again (see \"Changing an imported site\" in docs/migrating.md)",
            ));
        }
    }
    Ok(())
}

struct Writer<'a> {
    kept: &'a Kept,
    directory: &'a Path,
    source: &'a Source,
    output: &'a mut Output,
    text: String,
    depth: usize,
}

impl Writer<'_> {
    fn http(&mut self, http: &Directive) {
        let kept = self.kept;
        if http.has_block {
            self.open("http");
        }
        let mut index = 0;
        for directive in &http.block {
            if directive.name != "server" {
                self.directive(directive);
                continue;
            }
            if let Some(origins) = kept.servers.get(&index) {
                self.server(directive, index, origins);
            }
            index += 1;
        }
        // The maps come last, because `map_hash_bucket_size` must precede every `map`.
        for (position, variable) in VARIABLES.iter().enumerate() {
            self.open(&format!("map $server_port $tidegate_{variable}"));
            for (origin, port) in &kept.ports {
                let (scheme, https) = if origin.is_tls { ("https", "on") } else { ("http", "") };
                let values = [scheme, https, &origin.address.port().to_string()];
                self.line(&format!("{port} {};", quote(values[position])));
            }
            self.close();
        }
        if http.has_block {
            self.close();
        }
    }

    fn server(&mut self, server: &Directive, index: usize, origins: &BTreeSet<Origin>) {
        self.open("server");
        for origin in origins {
            let default = if origin.default_server == index { " default_server" } else { "" };
            self.line(&format!("listen 127.0.0.1:{}{default};", self.kept.ports[origin]));
        }
        self.line("set_real_ip_from 127.0.0.1;");
        self.line(&format!("real_ip_header {CLIENT_HEADER};"));
        // An absolute redirect would name the loopback listener's scheme and port.
        self.line("absolute_redirect off;");
        server.block.iter().for_each(|inner| self.directive(inner));
        self.close();
    }

    fn directive(&mut self, directive: &Directive) {
        if !is_listed(REPLACED, &directive.name) {
            self.copy(directive);
        }
    }

    fn copy(&mut self, directive: &Directive) {
        let words: Vec<_> = self.words(directive).iter().map(|word| quote(word)).collect();
        if includes_stock_parameters(directive) || words.iter().any(|word| uses_client_port(word)) {
            self.output.note(directive.finding(NO_CLIENT_PORT));
        }
        if !is_listed("log_format *_param", &directive.name)
            && words.iter().any(|word| describes_connection(word))
        {
            self.output.note(directive.finding("in the kept nginx, this describes tidegate's HTTP/1.1 connection instead of the client's"));
        }
        if !directive.has_block {
            self.line(&format!("{};", words.join(" ")));
            if includes_stock_parameters(directive) {
                self.override_parameters(directive);
            }
            return;
        }
        self.open(&words.join(" "));
        // Other blocks contain data, as `map` does, or have listeners of their own, as `mail` does.
        let has_http_directives = is_listed("location if", &directive.name);
        for inner in &directive.block {
            if has_http_directives { self.directive(inner) } else { self.copy(inner) }
        }
        self.close();
    }

    /// Returns the name and the arguments, adapted to the new listener and the new file.
    fn words(&self, directive: &Directive) -> Vec<String> {
        let args = directive.peek();
        let mut words = vec![directive.name.clone()];
        words.extend(args.iter().map(|arg| with_client_variables(arg)));
        match (directive.name.as_str(), &args[..]) {
            // tidegate would take a closed connection for a failure of nginx. With a text, `return`
            // sends a response.
            ("return", _) if closes_connection(directive) => {
                words.truncate(2);
                words.push("\n".to_owned());
            }
            _ if closes_connection(directive) => words[1] = "429".to_owned(),
            // nginx recognizes these redirects by the literal `$scheme`.
            ("return", [url]) if url.starts_with("$scheme") => words.insert(1, "302".to_owned()),
            ("rewrite", [_, url] | [_, url, "last" | "break"]) if url.starts_with("$scheme") => {
                words.truncate(3);
                words.push("redirect".to_owned());
            }
            (name, [file])
                if is_listed(RELATIVE_FILES, name)
                    && self.source.is_file(&self.directory.join(file)) =>
            {
                words[1] = self.directory.join(file).display().to_string();
            }
            _ => {}
        }
        words
    }

    /// Repeats the parameters that an unreadable `fastcgi_params` or similar file derives from the
    /// connection. The application uses the last value.
    fn override_parameters(&mut self, include: &Directive) {
        self.output.note(include.finding(ASSUMED_STOCK));
        let file = include.arg(0).rsplit('/').next().unwrap_or_default();
        let module = file.split(['_', '.', '-']).next().unwrap_or_default();
        for (parameter, variable) in
            ["REQUEST_SCHEME", "HTTPS", "SERVER_PORT"].iter().zip(VARIABLES)
        {
            self.line(&format!("{module}_param {parameter} $tidegate_{variable} if_not_empty;"));
        }
    }

    fn open(&mut self, header: &str) {
        self.line(&format!("{header} {{"));
        self.depth += 1;
    }

    fn close(&mut self) {
        self.depth -= 1;
        self.line("}");
    }

    fn line(&mut self, line: &str) {
        self.text.extend([&"    ".repeat(self.depth), line, "\n"]);
    }
}

fn describes_connection(text: &str) -> bool {
    let text = text.replace("${", "$");
    ["$server_protocol", "$server_addr", "$http2", "$http3"].iter().any(|name| text.contains(name))
}

fn uses_client_port(text: &str) -> bool {
    text.contains("$remote_port") || text.contains("${remote_port}")
}

/// Renames each of the [`VARIABLES`] in `text`.
fn with_client_variables(text: &str) -> String {
    let mut pieces = text.split('$');
    let mut renamed = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (brace, rest) = piece.split_at(usize::from(piece.starts_with('{')));
        let name =
            rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
        let is_renamed = VARIABLES.iter().any(|variable| variable.eq_ignore_ascii_case(name));
        renamed.extend(["$", brace, if is_renamed { "tidegate_" } else { "" }, rest]);
    }
    renamed
}

/// Formats a word so that nginx reads it back unchanged.
fn quote(word: &str) -> String {
    let has_escape = word.ends_with('\\')
        || ["\\\\", "\\n", "\\r", "\\t"].iter().any(|escape| word.contains(escape));
    if !word.is_empty() && !has_escape && !word.contains(|c| " \t\r\n;{}#\"'".contains(c)) {
        return word.to_owned();
    }
    let mut quoted = String::from('"');
    for c in word.chars() {
        match c {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(c.escape_default()),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nginx::lexer::{Lexer, Token};

    #[test]
    fn words_are_read_back_unchanged() {
        for word in
            ["", r"\.php$", "a; b", "a{2}", r"\n", "\n\r", r"a\", r"\\.", "\"'", "#a", r#"\""#]
        {
            let text = quote(word) + ";";
            assert!(
                Lexer::new("in", &text).token().unwrap() == Token::Word(word.to_owned()),
                "{text}"
            );
        }
    }

    #[test]
    fn only_complete_variable_names_are_renamed() {
        assert_eq!(
            with_client_variables("$scheme:${https}a$https_x$"),
            "$tidegate_scheme:${tidegate_https}a$https_x$"
        );
    }
}
