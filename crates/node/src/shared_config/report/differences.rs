//! Describes the settings, sites and configuration files that an apply changes.

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use tidegate_admin::api::shared_config::{Difference, FileDifference};
use tidegate_admin::api_types::SiteChange;
use tidegate_base::common::RuleName;
use tidegate_base::common::text::masked;
use tidegate_base::common::text::phrases::list;
use tidegate_config::Plan;
use tidegate_config::effective::changes::{ChangeKind, SettingChange};
use tidegate_config::effective::diff::{diff, first_key};
use tidegate_config::effective::settings_at;
use tidegate_config::effective::yaml_diff::changed_lines;

use super::values::{abbreviate, last_key, normalize, value_at};
use crate::change::summary::{ConfigChanges, sites_of};

/// The top-level keys, other than `upstreams`, that a bundle can change.
const SHARED_KEYS: [&str; 4] = ["rules", "networks", "trusted_proxies", "notify"];

/// The differences between two plans.
pub(crate) struct Differences {
    /// Values come from the effective configuration, in which secrets are hidden.
    pub(crate) settings: Vec<Difference>,
    pub(crate) sites: Vec<SiteChange>,
    /// The changed files of a directory that neither `settings` nor `sites` names.
    pub(crate) files: Vec<FileDifference>,
}

impl Differences {
    pub(crate) fn between(old: &Plan, new: &Plan) -> Self {
        let diff = diff(old, new);
        let summary = ConfigChanges::from_diff(old, new, &diff);
        let upstreams = diff.global.iter().filter(|change| first_key(&change.path) == "upstreams");
        let mut changes: Vec<RuleSetting<'_>> =
            upstreams.map(|change| (None, change.clone())).collect();
        let mut sites = Vec::new();
        for rule in &summary.rules {
            let name = RuleName::from(rule.rule.as_str());
            // An added or removed rule is one change, whose path is empty.
            let whole = || {
                let kind =
                    if rule.change == "added" { ChangeKind::Added } else { ChangeKind::Removed };
                vec![SettingChange { kind, ..SettingChange::at(String::new()) }]
            };
            let settings = diff.rules.get(&name).cloned().unwrap_or_else(whole);
            changes.extend(settings.into_iter().map(|change| (Some(rule.rule.as_str()), change)));
            sites.extend(sites_of(&diff, &name));
        }
        // The node's own files, such as its gossip keys, are not part of the change.
        let keys = summary.keys.iter();
        let keys = keys.filter(|key| SHARED_KEYS.iter().any(|name| key.starts_with(name)));
        changes.extend(keys.map(|key| (None, SettingChange::at(key.clone()))));

        let settings = with_values(old, new, &changes);
        let named = settings.iter().map(|setting| &setting.file);
        let named = named.chain(sites.iter().map(|site| &site.file)).flatten().collect();
        let files = other_files(old, new, &named);
        Differences { settings, sites, files }
    }

    /// One line for the history, which contains names but no values. `referenced` are the changed
    /// files that the rules reference.
    pub(crate) fn summarize(&self, referenced: &[FileDifference]) -> String {
        let mut items = Vec::new();
        for setting in self.settings.iter().filter(|setting| setting.site.is_none()) {
            let file = setting.file.as_ref().map(|file| format!(" ({file})")).unwrap_or_default();
            items.push(match (&setting.rule, &setting.path) {
                (Some(rule), None) => format!("{rule} {}", setting.change),
                (Some(rule), Some(_)) => format!("{rule} changed"),
                (None, path) => {
                    format!("{}{file} {}", path.as_deref().unwrap_or_default(), setting.change)
                }
            });
        }
        items.dedup();
        items.extend(self.sites.iter().map(|site| format!("{} {}", site.label(), site.change)));
        let files = self.files.iter().chain(referenced);
        items.extend(files.map(|file| format!("{} {}", masked(&file.path), file.change)));
        if items.is_empty() { "no settings changed".to_owned() } else { list(&items) }
    }
}

/// A change, and the name of its rule unless the setting is outside the rules.
type RuleSetting<'a> = (Option<&'a str>, SettingChange);

/// Adds the old and the new value to each of the `changes`.
fn with_values(old: &Plan, new: &Plan, changes: &[RuleSetting<'_>]) -> Vec<Difference> {
    let before = ChangedSettings::read(old, changes, old_path);
    let after = ChangedSettings::read(new, changes, new_path);
    let describe = |(rule, change): &RuleSetting<'_>| {
        let values = [
            old_path(change).and_then(|path| before.value(*rule, path)),
            new_path(change).and_then(|path| after.value(*rule, path)),
        ];
        let [old, new] = abbreviate(values);
        let item = change.item.clone();
        Difference {
            change: change.kind.as_str().to_owned(),
            rule: rule.map(str::to_owned),
            path: if change.path.is_empty() { None } else { Some(change.named_path()) },
            site: item.site,
            route: rule.and(item.name),
            file: item.file,
            line: item.line,
            old,
            new,
            lines: changed_lines(last_key(&change.path), values),
        }
    };
    changes.iter().map(describe).collect()
}

fn old_path(change: &SettingChange) -> Option<&str> {
    (change.kind != ChangeKind::Added).then_some(change.old_path.as_str())
}

fn new_path(change: &SettingChange) -> Option<&str> {
    (change.kind != ChangeKind::Removed).then_some(change.path.as_str())
}

/// The configuration files whose text differs, apart from the files that are already `named`.
fn other_files(old: &Plan, new: &Plan, named: &HashSet<&String>) -> Vec<FileDifference> {
    // Before the first revision, the rules are in the node's own files, which the apply leaves alone.
    if !old.written.has_shared_rules() {
        return Vec::new();
    }
    let (mut before, mut changes) = (old.written.rule_files(), Vec::new());
    for (name, text) in new.written.rule_files() {
        match before.remove(name) {
            None => changes.push((ChangeKind::Added, name)),
            Some(old_text) if old_text != text => changes.push((ChangeKind::Changed, name)),
            Some(_) => {}
        }
    }
    changes.extend(before.into_keys().map(|name| (ChangeKind::Removed, name)));
    let files = changes.into_iter().map(|(kind, name)| FileDifference {
        change: kind.as_str().to_owned(),
        path: masked(name),
        summary: "configuration file".to_owned(),
    });
    files.filter(|file| !named.contains(&file.path)).collect()
}

/// The effective settings on one side of a change.
struct ChangedSettings {
    config: Value,
    rule_indexes: HashMap<String, usize>,
}

impl ChangedSettings {
    /// `path_of` returns the path that a changed setting has in `plan`, if `plan` has the setting.
    fn read(
        plan: &Plan,
        changes: &[RuleSetting<'_>],
        path_of: fn(&SettingChange) -> Option<&str>,
    ) -> Self {
        let names = plan.rules.iter().map(|rule| rule.name.to_string());
        let rule_indexes: HashMap<String, usize> = names.zip(0..).collect();
        let mut fields = Vec::new();
        for (rule, change) in changes {
            let index = rule.and_then(|rule| rule_indexes.get(rule));
            let (Some(index), Some(path)) = (index, path_of(change)) else { continue };
            let separator = if path.is_empty() { "" } else { "." };
            fields.push(format!("rules[{index}]{separator}{path}"));
        }
        let mut config = settings_at(plan, &fields).unwrap_or_default();
        normalize(&mut config, &plan.written.original_paths());
        ChangedSettings { config, rule_indexes }
    }

    fn value(&self, rule: Option<&str>, path: &str) -> Option<&Value> {
        let section = match rule {
            Some(rule) => self.config["rules"].get(self.rule_indexes.get(rule)?)?,
            None => &self.config,
        };
        value_at(section, path)
    }
}
