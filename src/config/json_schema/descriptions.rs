//! Descriptions of keys, taken from the tables of `docs/reference.md` so that they are written once.

use std::collections::HashMap;

use pulldown_cmark::{Event, Parser};

const REFERENCE_PAGE: &str = include_str!("../../../docs/reference.md");
const TOP_LEVEL: &str = "Top-level keys";
/// The sections that describe the keys of a rule, which routes share.
const RULE_SECTIONS: [&str; 2] = ["rules", "Headers, rewrites and error pages"];

/// The location of a mapping's keys in the reference: a heading, and the prefix of their rows.
pub(super) struct Scope {
    section: &'static str,
    prefix: String,
}

impl Scope {
    pub(super) fn top_level() -> Scope {
        Scope { section: TOP_LEVEL, prefix: String::new() }
    }

    /// A name for `$defs`, such as `tcp.keepalive`.
    pub(super) fn name(&self) -> String {
        let prefix = self.prefix.trim_end_matches('.');
        match self.section {
            TOP_LEVEL => prefix.to_owned(),
            section if prefix.is_empty() => section.to_owned(),
            section => format!("{section}.{prefix}"),
        }
    }

    /// Whether a key here may have a heading of its own. Elsewhere the same word means something
    /// else: `routes` inside `tls` is not the section `routes`.
    fn has_subsections(&self) -> bool {
        [TOP_LEVEL, "rules", "routes"].contains(&self.section)
    }
}

/// The sections of the reference by heading.
pub(super) struct Reference(HashMap<&'static str, Section>);

struct Section {
    /// The paragraph below the heading, if any.
    introduction: Option<String>,
    /// Descriptions by key, such as `keepalive.idle`.
    rows: HashMap<String, String>,
}

impl Reference {
    /// Parses the embedded `docs/reference.md` into sections with their key descriptions.
    pub(super) fn load() -> Reference {
        let section = |text: &'static str| {
            let (heading, body) = text.split_once("\n\n")?;
            let first = body.split("\n\n").next().filter(|first| !first.starts_with('|'));
            let rows = body.lines().filter_map(parse_row).flatten().collect();
            Some((heading.trim_matches('`'), Section { introduction: first.map(plain_text), rows }))
        };
        Reference(REFERENCE_PAGE.split("\n## ").skip(1).filter_map(section).collect())
    }

    /// The scope of the keys inside `key`.
    pub(super) fn enter(&self, scope: &Scope, key: &'static str) -> Scope {
        match (scope.section, key) {
            ("backends" | "auth" | "health_check", "tls") => {
                Scope { section: "backend_tls", prefix: String::new() }
            }
            (_, "shared_limits") => Scope { section: "rate_limit", prefix: String::new() },
            _ if scope.has_subsections() && self.0.contains_key(key) => {
                Scope { section: key, prefix: String::new() }
            }
            (section, _) => Scope { section, prefix: format!("{}{key}.", scope.prefix) },
        }
    }

    /// The description of `key` from the reference manual. Uses the key's table row, or else the
    /// introduction of its section or the row of its parent.
    pub(super) fn describe(&self, scope: &Scope, key: &str) -> Option<String> {
        let find_row = |path: &str| {
            let is_rule = ["rules", "routes"].contains(&scope.section);
            let shared = RULE_SECTIONS.iter().filter(|_| is_rule);
            let mut sections = [&scope.section].into_iter().chain(shared);
            sections.find_map(|section| self.0.get(section)?.rows.get(path))
        };
        let key_section = self.0.get(key).filter(|_| scope.has_subsections());
        find_row(&format!("{}{key}", scope.prefix))
            .or_else(|| key_section?.introduction.as_ref())
            .or_else(|| find_row(scope.prefix.trim_end_matches('.')))
            .cloned()
    }
}

/// Reads ``| `key`, `other` | default | ... | description |`` as one entry per key.
fn parse_row(line: &str) -> Option<Vec<(String, String)>> {
    let cells: Vec<_> = line.strip_prefix("| ")?.strip_suffix(" |")?.split(" | ").collect();
    let [keys, default, .., description] = cells[..] else { return None };
    let description = match default {
        "None" => plain_text(description),
        _ if default.starts_with("Required") => {
            format!("{} {}.", plain_text(description), plain_text(default))
        }
        _ => format!("{} Default: {}.", plain_text(description), plain_text(default)),
    };
    let keys = keys.split('`').skip(1).step_by(2);
    Some(keys.map(|key| (key.replace("[]", ""), description.clone())).collect())
}

/// Removes links and emphasis, and keeps the backticks around code.
fn plain_text(markdown: &str) -> String {
    let text = |event| match event {
        Event::Text(text) => Some(text.into_string()),
        Event::Code(code) => Some(format!("`{code}`")),
        Event::SoftBreak => Some(" ".to_owned()),
        _ => None,
    };
    Parser::new(markdown).filter_map(text).collect()
}
