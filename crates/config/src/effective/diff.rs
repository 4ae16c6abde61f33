//! The differences between two configurations, found by comparing their parsed settings and the
//! contents of the files they reference. A new key needs no code here.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};

use serde_json::Value;
use tidegate_base::common::RuleName;

use super::expansion::without_keys;
use crate::file::{File, Items, Mapping, Route, Yaml, to_json};
use crate::load::release_after_step;
use crate::plan::Plan;
use crate::schema::Kind;
use crate::schema::walk::{for_each_text, join};
use crate::schema_check;
use crate::written::{ContentHash, PlanSource};

/// Maximum number of edited routes that are in memory with their defaults.
const ROUTE_BATCH_SIZE: usize = 256;

/// The paths of the settings that differ. Added and removed rules are not included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diff {
    /// Settings outside the rules, in schema order: `tcp.keepalive.idle`.
    pub global: Vec<String>,
    /// Settings of each changed rule, relative to the rule and in the order in which the new file
    /// has its keys: `routes[0].retries.attempts`.
    pub rules: HashMap<RuleName, Vec<String>>,
}

/// Compares two loaded configurations. Different spellings of a value (`60s`, `1m`) are equal.
pub fn diff(old: &Plan, new: &Plan) -> Diff {
    let same_plan = old == new;
    if same_plan && old.written.has_same_input(&new.written) {
        return Diff::default();
    }
    let (Some(before), Some(after)) =
        (ParsedConfig::from_source(&old.written), ParsedConfig::from_source(&new.written))
    else {
        return Diff::default();
    };
    let old_indexes: HashMap<_, _> =
        old.rules.iter().enumerate().map(|(i, rule)| (&rule.name, i)).collect();
    let mut rules = Vec::new();
    for (new_index, rule) in new.rules.iter().enumerate() {
        if let Some(&old_index) = old_indexes.get(&rule.name) {
            rules.push((&rule.name, old_index, new_index));
        }
    }
    if same_plan {
        // Some files are outside the plan, such as the gossip keys.
        return compare(&before, &after, &rules, CompareMode::FilesOnly);
    }
    let diff = compare(&before, &after, &rules, CompareMode::Canonical);
    let same_rules = rules.len() == old.rules.len() && rules.len() == new.rules.len();
    if same_rules && diff == Diff::default() {
        // The canonical form drops a few details that matter, such as a URL's default port.
        return compare(&before, &after, &rules, CompareMode::Written);
    }
    diff
}

/// The form in which settings are compared. Referenced files are always compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CompareMode {
    FilesOnly,
    /// With defaults filled in and each value in one spelling.
    Canonical,
    Written,
}

/// A rule's name and its indexes in the old and the new configuration.
pub(crate) type RulePair<'a> = (&'a RuleName, usize, usize);

/// Referenced files by field: the absolute path, and the content hash if the file is read.
type Files = BTreeMap<String, (PathBuf, Option<ContentHash>)>;

/// One side of a comparison.
pub(crate) struct ParsedConfig {
    /// The values as they were written, without defaults.
    written: Yaml,
    /// By rule index; `None` for files outside the rules.
    files: HashMap<Option<usize>, Files>,
}

impl ParsedConfig {
    /// Parses the text again, which is cheaper than keeping the tree in memory between reloads.
    pub(crate) fn from_source(written: &PlanSource) -> Option<ParsedConfig> {
        let (tree, names) = written.source.expand(|_, _| {}).ok()?;
        let (checked, positions, _) = schema_check::check(tree, File::KEYS, names);
        let field_count = positions.fields.len();
        drop(positions);
        release_after_step(field_count);
        let mut files: HashMap<_, Files> = HashMap::new();
        for_each_text(&checked, |value| {
            if matches!(value.kind, Kind::Path) {
                let (rule, field) = split_rule(value.field);
                let file = written.referenced_file(value.field, Path::new(value.text));
                files.entry(rule).or_default().insert(field.to_owned(), file);
            }
        });
        Some(ParsedConfig { written: checked, files })
    }

    /// The settings outside `rules:` and `upstreams:` as JSON, in the form that `mode` compares.
    fn global_settings(&self, mode: CompareMode) -> Value {
        let written = Yaml::Mapping(without_keys(&self.written, &["rules", "upstreams"]));
        match mode {
            CompareMode::FilesOnly => Value::Null,
            CompareMode::Canonical => to_json(&File::from_checked(&written).ok()),
            CompareMode::Written => to_json(&written),
        }
    }

    /// The rule at `index` as it appears in the file, without defaults.
    fn written_rule(&self, index: usize) -> &Yaml {
        &self.written["rules"][index]
    }
}

/// Lists the paths of the changed settings, globally and for each rule in `rules`, which pairs
/// a rule's index in `old` with its index in `new`.
pub(crate) fn compare(
    old: &ParsedConfig,
    new: &ParsedConfig,
    rules: &[RulePair<'_>],
    mode: CompareMode,
) -> Diff {
    let mut diff = Diff::default();
    collect_changed_values(
        &old.global_settings(mode),
        &new.global_settings(mode),
        "",
        &mut diff.global,
    );
    collect_upstream_changes(&old.written, &new.written, mode, &mut diff.global);
    collect_changed_files(old.files.get(&None), new.files.get(&None), &mut diff.global);
    // Global changes are listed in schema order, and a rule's changes in the order of its keys.
    diff.global.sort_by_key(|path| File::KEYS.iter().position(|key| key.name == first_key(path)));
    for &(name, old_index, new_index) in rules {
        let mut paths = Vec::new();
        collect_rule_changes(
            old.written_rule(old_index),
            new.written_rule(new_index),
            mode,
            &mut paths,
        );
        collect_changed_files(
            old.files.get(&Some(old_index)),
            new.files.get(&Some(new_index)),
            &mut paths,
        );
        let keys =
            || new.written_rule(new_index).as_mapping().into_iter().flat_map(|rule| rule.keys());
        paths.sort_by_key(|path| {
            keys().position(|key| key.as_str() == Some(first_key(path))).unwrap_or(usize::MAX)
        });
        if !paths.is_empty() {
            diff.rules.insert(name.clone(), paths);
        }
    }
    diff
}

/// The first key of a path: `routes` for `routes[0].auth`.
pub fn first_key(path: &str) -> &str {
    path.split(['.', '[']).next().unwrap_or(path)
}

/// Appends the paths at which the upstreams of two written files differ. Only edited upstreams are
/// expanded with their defaults, one at a time.
fn collect_upstream_changes(old: &Yaml, new: &Yaml, mode: CompareMode, paths: &mut Vec<String>) {
    let expand = match mode {
        CompareMode::FilesOnly => return,
        CompareMode::Canonical => canonical_upstream,
        CompareMode::Written => |upstream: &Yaml| to_json(upstream),
    };
    for i in edited_items(old, new, "upstreams", paths) {
        let [old, new] = [old, new].map(|file| expand(&file["upstreams"][i]));
        collect_changed_values(&old, &new, &format!("upstreams[{i}]"), paths);
    }
}

/// Converts a `written` upstream to JSON with its defaults, by deserializing a file that contains
/// only this upstream. Returns null if that fails.
fn canonical_upstream(written: &Yaml) -> Value {
    let file = Mapping::from_iter([("upstreams".into(), Yaml::Sequence(vec![written.clone()]))]);
    let file = File::from_checked(&Yaml::Mapping(file));
    to_json(&file.ok().and_then(|mut file| file.upstreams.pop()))
}

/// The indexes at which the lists under `key` differ. If their lengths differ or an item has moved,
/// the whole list counts as changed, and `key` is appended to `paths` instead.
fn edited_items(old: &Yaml, new: &Yaml, key: &str, paths: &mut Vec<String>) -> Vec<usize> {
    let [before, after] =
        [old, new].map(|section| section[key].as_sequence().map_or(&[][..], Vec::as_slice));
    if before.len() != after.len() {
        paths.push(key.to_owned());
        return Vec::new();
    }
    let edited = Vec::from_iter((0..after.len()).filter(|i| before[*i] != after[*i]));
    let replaced: HashSet<_> = edited.iter().map(|i| &before[*i]).collect();
    if edited.iter().any(|i| replaced.contains(&after[*i])) {
        paths.push(key.to_owned());
        return Vec::new();
    }
    edited
}

/// Appends the paths at which two written rules differ. Only edited routes are expanded with their
/// defaults, because a rule can have thousands of routes.
fn collect_rule_changes(old: &Yaml, new: &Yaml, mode: CompareMode, paths: &mut Vec<String>) {
    if mode == CompareMode::FilesOnly || old == new {
        return;
    }
    if mode == CompareMode::Written {
        return collect_changed_values(&to_json(old), &to_json(new), "", paths);
    }
    let edited = edited_items(old, new, "routes", paths);
    // The settings of a disabled cache count only if the rule is expanded with a cached route.
    let sample = &edited[..edited.len().min(ROUTE_BATCH_SIZE)];
    let [before, after] = [old, new].map(|rule| canonical_rule(rule, sample).unwrap_or_default().0);
    collect_changed_values(&before, &after, "", paths);
    for batch in edited.chunks(ROUTE_BATCH_SIZE) {
        let [before, after] =
            [old, new].map(|rule| canonical_rule(rule, batch).unwrap_or_default().1);
        for (i, (old, new)) in batch.iter().zip(before.iter().zip(&after)) {
            collect_changed_values(&to_json(old), &to_json(new), &format!("routes[{i}]"), paths);
        }
    }
}

/// The canonical settings of a `written` rule without its routes, and the routes at `route_indexes`.
fn canonical_rule(written: &Yaml, route_indexes: &[usize]) -> Option<(Value, Items<Route>)> {
    let mut rule = without_keys(written, &["routes"]);
    rule.insert(
        "routes".into(),
        route_indexes.iter().map(|i| written["routes"][*i].clone()).collect(),
    );
    let file = Mapping::from_iter([("rules".into(), Yaml::Sequence(vec![Yaml::Mapping(rule)]))]);
    let mut rule = File::from_checked(&Yaml::Mapping(file)).ok()?.rules.pop()??;
    let routes = std::mem::take(&mut rule.routes);
    let mut settings = to_json(&rule);
    // The default depends on `balance`, so any written value is a change.
    if written.get("slow_start").is_none() {
        settings["slow_start"] = Value::Null;
    }
    Some((settings, routes))
}

/// Appends the most specific paths at which the values differ. A missing key equals null.
fn collect_changed_values(old: &Value, new: &Value, path: &str, paths: &mut Vec<String>) {
    match (old, new) {
        _ if old == new => {}
        (Value::Object(before), Value::Object(after)) => {
            for key in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
                collect_changed_values(&old[key], &new[key], &join(path, key), paths);
            }
        }
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            for (i, (old, new)) in before.iter().zip(after).enumerate() {
                collect_changed_values(old, new, &format!("{path}[{i}]"), paths);
            }
        }
        _ => paths.push(path.to_owned()),
    }
}

/// Appends the fields whose file has another path or content, unless `paths` already covers them.
fn collect_changed_files(old: Option<&Files>, new: Option<&Files>, paths: &mut Vec<String>) {
    let empty = Files::new();
    let (old, new) = (old.unwrap_or(&empty), new.unwrap_or(&empty));
    let reported: HashSet<String> = paths.iter().cloned().collect();
    let fields: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    for field in fields {
        if old.get(field) != new.get(field) && !is_covered(field, &reported) {
            paths.push(field.clone());
        }
    }
}

/// Whether `field` or a section that contains it has been reported.
fn is_covered(field: &str, reported: &HashSet<String>) -> bool {
    reported.contains(field)
        || field.match_indices(['.', '[']).any(|(end, _)| reported.contains(&field[..end]))
}

/// Splits `rules[3].tls.cert` into the rule's index and the rest.
fn split_rule(field: &str) -> (Option<usize>, &str) {
    match field.strip_prefix("rules[").and_then(|rest| rest.split_once("].")) {
        Some((index, rest)) => (index.parse().ok(), rest),
        None => (None, field),
    }
}
