//! Locates the lines on which two revisions write a setting differently.

use std::collections::HashSet;

use crate::error::Problem;
use crate::file::Yaml;
use crate::load::Draft;
use crate::plan::Plan;
use crate::schema::walk::join;

/// The rules of a plan as they were written.
pub struct WrittenRules<'a> {
    plan: &'a Plan,
    draft: Draft,
}

/// The values of some keys at the levels that apply to one route. It has no `Debug`, because the
/// values may be secrets.
pub struct SettingLines {
    values: Vec<WrittenValue>,
}

struct WrittenValue {
    /// The keys that lead to the value from its rule or route, without list indexes.
    name: String,
    value: Yaml,
    /// The file and line, such as `shop.yaml:4`.
    location: String,
}

impl<'a> WrittenRules<'a> {
    /// Parses the text of `plan` again. That fails only for a plan that was not loaded from a text.
    pub fn of(plan: &'a Plan) -> Option<Self> {
        let (tree, files) = plan.written.source.expand(|_, _| {}).ok()?;
        Some(WrittenRules { plan, draft: Draft::check(tree, files, &plan.written.name).ok()? })
    }

    /// The values below any of `keys` in the rule with the index `rule`, in its `route` and in that
    /// route's parent. They include the entries of the network lists that they name.
    pub fn setting(&self, rule: usize, route: Option<usize>, keys: &[&str]) -> SettingLines {
        let (mut field, mut level) = (format!("rules[{rule}]"), &self.draft.written["rules"][rule]);
        let mut values = Vec::new();
        self.collect(level, &field, "", &mut values);
        for index in route.map(|route| self.written_indexes(rule, route)).unwrap_or_default() {
            field = self.item_field(&join(&field, "routes"), index);
            level = &level["routes"][index];
            self.collect(level, &field, "", &mut values);
        }
        values.retain(|value| value.name.split('.').any(|key| keys.contains(&key)));
        let mut entries = Vec::new();
        for WrittenValue { name, value, .. } in &values {
            if let Some(list) = value.as_str()
                && let Some(networks) = self.draft.written["networks"].get(list)
            {
                self.collect(networks, &join("networks", list), name, &mut entries);
            }
        }
        values.extend(entries);
        SettingLines { values }
    }

    /// The index of a route of the plan in the `routes` of its rule, or the indexes of its parent and
    /// of the route within that parent.
    fn written_indexes(&self, rule: usize, route: usize) -> Vec<usize> {
        let Some(http) = &self.plan.rules.specs[rule].http else { return Vec::new() };
        let parent_of = |index: usize| http.routes[index].parent.map(|parent| parent.index);
        let position =
            |index: usize| (0..index).filter(|other| parent_of(*other) == parent_of(index)).count();
        parent_of(route).into_iter().chain([route]).map(position).collect()
    }

    /// Adds the scalars of `value`, which is at `field`, except those of its routes.
    fn collect(&self, value: &Yaml, field: &str, name: &str, values: &mut Vec<WrittenValue>) {
        match value {
            Yaml::Sequence(items) => {
                for (index, item) in items.iter().enumerate() {
                    // The settings of an override belong to its key.
                    let key = item["key"].as_str().filter(|_| name.ends_with(".overrides"));
                    let name = key.map_or(name.to_owned(), |key| join(name, key));
                    self.collect(item, &self.item_field(field, index), &name, values);
                }
            }
            Yaml::Mapping(entries) => {
                for (key, item) in entries {
                    if let Some(key) = key.as_str().filter(|key| *key != "routes") {
                        self.collect(item, &join(field, key), &join(name, key), values);
                    }
                }
            }
            Yaml::Null => {}
            _ => {
                let (name, location) = (name.to_owned(), self.location(field));
                values.push(WrittenValue { name, value: value.clone(), location });
            }
        }
    }

    /// The field of a list item. A single item that is written without a list has the list's field.
    fn item_field(&self, list: &str, index: usize) -> String {
        let field = format!("{list}[{index}]");
        if self.draft.positions.has(&field) { field } else { list.to_owned() }
    }

    fn location(&self, field: &str) -> String {
        let position = self.draft.positions.error(field, Problem::new("", ""));
        let source = &self.plan.written;
        let name = source.source.shared_rules().map_or(&source.name, |rules| &rules.name);
        format!("{}:{}", position.file.as_deref().unwrap_or(name), position.line.unwrap_or(1))
    }
}

impl SettingLines {
    /// The locations of the values that `other` lacks, without duplicates.
    pub fn missing_from(&self, other: &SettingLines) -> Vec<&str> {
        let known: HashSet<_> = other.values.iter().map(|item| (&item.name, &item.value)).collect();
        let missing = self.values.iter().filter(|item| !known.contains(&(&item.name, &item.value)));
        let mut seen = HashSet::new();
        missing.map(|item| &*item.location).filter(|location| seen.insert(*location)).collect()
    }

    /// The location of the first value.
    pub fn first(&self) -> Option<&str> {
        self.values.first().map(|item| &*item.location)
    }
}
