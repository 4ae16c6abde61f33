//! Proxy sections with their defaults, and the list of the directives that they may contain.

use serde_json::Value;

use super::error_file::{self, Pages};
use super::parse::NEGATED;
use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;
use crate::source::Source;
use crate::values;

// In these lists, a colon stands for the space within a name.
const TRANSLATED: &str = "bind mode acl use_backend default_backend redirect reqadd rspadd http-request:* http-response:* \
    server server-template default-server balance cookie retries maxconn log disabled timeout:* compression:algo \
    compression:type option:forwardfor option:httpchk option:allbackups option:mysql-check option:pgsql-check \
    option:redis-check option:tcp-check http-check:* tcp-check:* tcp-request:connection tcp-request:content \
    stats:enable stats:uri stats:auth monitor-uri stick-table stick retry-on reqrep unique-id-header \
    option:http-buffer-request";
/// `differences` has the notes for those that are not harmless.
const IGNORED: &str = "description id enabled backlog fullconn hash-type http-reuse capture log-* stats:* \
    bind-process unique-id-format tcp-request:inspect-delay option:httplog option:httpslog option:tcplog \
    option:dontlog* option:log* option:redispatch option:http-server-close option:httpclose option:forceclose \
    option:http-keep-alive option:http-pretend-keepalive option:abortonclose option:contstats option:socket-stats \
    *tcpka option:splice-* option:tcp-smart-* option:http-use-htx option:nolinger option:http-ignore-probes \
    dynamic-cookie-key declare grace guid error-log-format max-keep-alive-queue hash-balance-factor clitcpka-* \
    srvtcpka-* option:http-no-delay option:independent-streams option:idle-close-on-response \
    option:disable-h2-upgrade option:prefer-last-server http-check:comment tcp-check:comment \
    load-server-state-from-file server-state-file-name email-alert compression:offload";
/// Directives that do not restrict access.
const REPORTED: [(&str, &str); 6] = [
    ("errorfile* errorloc* http-error", "put the page without its HTTP headers into `error_pages`"),
    (
        "appsession option:persist force-persist ignore-persist",
        "use `sticky` or `balance: consistent_hash`",
    ),
    ("*chk *-check", "only the connection is checked; see the types of `health_check`"),
    (
        "rspdel rspidel rsprep rspirep http-after-response:set-header http-after-response:add-header http-after-response:del-header",
        "use `response_headers`",
    ),
    ("monitor", "the URI always responds with 200; use `/readyz` of the admin listener"),
    (
        "compression:* option:originalto http-send-name-header source option:accept-* option:h1-case-*",
        "has no equivalent; see the table of equivalents for alternatives",
    ),
];

pub(super) struct Section<'a> {
    pub(super) header: &'a Directive,
    /// The lines of the defaults, followed by the section's own.
    pub(super) lines: Vec<&'a Directive>,
    /// An untranslated directive that might restrict access.
    pub(super) blocker: Option<Finding>,
    pub(super) pages: Pages<'a>,
}

impl<'a> Section<'a> {
    /// Combines a section with its `defaults`, and reports its untranslated directives. The first
    /// unknown directive becomes the `blocker`, because it might restrict access.
    pub(super) fn new(
        header: &'a Directive,
        defaults: Option<&Section<'a>>,
        source: &Source,
        output: &mut Output,
    ) -> Section<'a> {
        let mut lines = defaults.map(|defaults| defaults.lines.clone()).unwrap_or_default();
        let mut blocker = defaults.and_then(|defaults| defaults.blocker.clone());
        let mut pages = defaults.map(|defaults| defaults.pages.clone()).unwrap_or_default();
        for line in &header.block {
            if line.name == "errorfile" {
                pages.remove(line.arg(0));
                if is_stock_error_page(line) {
                    continue;
                }
                if let Some(page) = error_file::translate(line, header, source) {
                    pages.insert(line.arg(0), page);
                    continue;
                }
            }
            let name = line.name.replace(' ', ":");
            let is_unknown_mode = name == "mode" && !is_listed("http tcp", line.arg(0));
            if is_listed(TRANSLATED, &name) && !is_unknown_mode && !name.ends_with(":comment") {
                lines.push(line);
            } else if is_listed(IGNORED, &name)
                || line.peek() == [NEGATED]
                || (name == "filter" && line.peek() == ["compression"])
            {
                continue;
            } else if let Some((_, advice)) =
                REPORTED.iter().find(|(list, _)| is_listed(list, &name))
            {
                output.report(line.finding(advice));
            } else {
                output.report(line.unknown());
                blocker.get_or_insert(line.unknown());
            }
        }
        Section { header, lines, blocker, pages }
    }

    pub(super) fn name(&self) -> &'a str {
        self.header.arg(0)
    }

    /// Lists the lines whose name is `name`, or starts with it as a word.
    pub(super) fn all(&self, name: &str) -> Vec<&'a Directive> {
        self.lines
            .iter()
            .copied()
            .filter(|line| line.name == name || line.name.split(' ').next() == Some(name))
            .collect()
    }

    /// Returns the last line with this name, unless it is negated.
    pub(super) fn get(&self, name: &str) -> Option<&'a Directive> {
        self.lines
            .iter()
            .copied()
            .rfind(|line| line.name == name)
            .filter(|line| line.peek() != [NEGATED])
    }

    /// Whether the section is a listener for HAProxy's statistics page and nothing else.
    pub(super) fn serves_only_statistics(&self) -> bool {
        let mut others =
            "server server-template use_backend default_backend redirect monitor-uri".split(' ');
        let rules = self.all("http-request");
        self.header.name != "backend"
            && (!self.all("stats").is_empty() || rules.iter().any(|line| is_exporter(line)))
            && rules.iter().all(|line| {
                is_exporter(line) || is_listed("*auth *allow *deny *set-log-level", &line.name)
            })
            && others.all(|name| self.all(name).is_empty())
    }

    /// Whether this section can send traffic to the backend `name`.
    pub(super) fn uses_backend(&self, name: &str) -> bool {
        let is_own = self.header.name == "listen" && self.name() == name;
        is_own || self.backend_names().any(|other| other == name)
    }

    /// Lists the names in `use_backend` and `default_backend`.
    pub(super) fn backend_names(&self) -> impl Iterator<Item = &'a str> {
        let lines = self.lines.iter().copied().filter(|line| line.name.ends_with("_backend"));
        lines.filter_map(|line| line.peek().first().copied())
    }

    pub(super) fn is_http(&self) -> bool {
        self.get("mode").is_some_and(|mode| mode.arg(0) == "http")
    }

    /// Returns the duration of `timeout KIND`, and reports it if it is invalid. A number without a
    /// unit is in milliseconds.
    pub(super) fn timeout(&self, kind: &str, output: &mut Output) -> Option<Value> {
        let line = self.get(&format!("timeout {kind}"))?;
        let timeout = values::duration(line.arg(0), 1);
        if timeout.is_none() {
            output.report(line.finding("invalid duration; write one such as `30s`"));
        }
        timeout
    }
}

/// Whether a rule serves HAProxy's metrics.
pub(super) fn is_exporter(line: &Directive) -> bool {
    line.name == "http-request use-service" && line.peek().first() == Some(&"prometheus-exporter")
}

/// Whether `line` names one of the packaged copies of HAProxy's built-in error pages. These need no
/// translation, because tidegate has its own pages.
fn is_stock_error_page(line: &Directive) -> bool {
    line.name == "errorfile"
        && line.arg(1).trim_start_matches("/usr/local")
            == format!("/etc/haproxy/errors/{}.http", line.arg(0))
}

/// The settings of the `global` section.
pub(super) struct Globals<'a> {
    pub(super) source: &'a Source,
    pub(super) lines: Vec<&'a Directive>,
}

impl Globals<'_> {
    pub(super) fn words(&self, name: &str) -> Vec<&str> {
        self.lines.iter().filter(|line| line.name == name).flat_map(|line| line.words()).collect()
    }

    /// Resolves a file name against `crt-base` or `ca-base`.
    pub(super) fn path(&self, base: &str, file: &str) -> String {
        let directory = self.words(base).pop().unwrap_or_default();
        std::path::Path::new(directory).join(file).display().to_string()
    }
}
