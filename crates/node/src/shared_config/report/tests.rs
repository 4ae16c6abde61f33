use std::fs;
use std::path::Path;

use tidegate_admin::api::shared_config::Difference;
use tidegate_config::{Plan, parse};

use super::Differences;
use crate::change::summary::ConfigChanges;

fn differences(old: &Plan, new: &Plan) -> Vec<Difference> {
    Differences::between(old, new).settings
}

/// The differences after `VALUE` changes from `old` to `new` in `template`.
fn changes(template: &str, old: &str, new: &str) -> Vec<String> {
    let [old, new] = [old, new].map(|value| {
        parse(&template.replace("VALUE", value), "lb.yaml", Path::new("/nowhere")).unwrap().plan
    });
    let parts = differences(&old, &new).into_iter().map(|item| [item.path, item.old, item.new]);
    parts.map(|parts| parts.map(Option::unwrap_or_default).join(" ")).collect()
}

fn rule(keys: &str) -> String {
    format!("rules: [{{ name: web, listen: 8080, protocol: http, backends: ['b:1'], {keys} }}]")
}

#[test]
fn difference_shows_both_values() {
    for (keys, expected) in [
        ("rate_limit: { limit: VALUE, window: 1h }", "rate_limit.limit 500 7"),
        ("request_headers: { set: { a.b: VALUE } }", r#"request_headers.set.a.b "500" "7""#),
    ] {
        assert_eq!(changes(&rule(keys), "500", "7"), [expected]);
    }
}

#[test]
fn difference_names_the_upstream() {
    let template = "upstreams: [{ name: app, backends: [{ address: 'b:1', weight: VALUE }] }]\n\
                    rules: [{ listen: 8080, upstream: app }]";
    assert_eq!(changes(template, "2", "3"), ["upstreams[app].backends[0].weight 2 3"]);
}

#[test]
fn added_upstream_is_listed_once() {
    let template = "upstreams: [{ name: app, backends: ['b:1'] }, VALUE]\n\
                    rules: [{ listen: 8080, upstream: app }]";
    let found = changes(template, "", "{ name: spare, backends: ['c:1'] }");
    assert!(found.len() == 1 && found[0].contains("c:1"), "{found:?}");
}

#[test]
fn difference_hides_secrets() {
    let template = rule("request_headers: { set: { Authorization: VALUE } }");
    let found = changes(&template, "hunter2", "hunter3");
    assert!(found.len() == 1 && !found[0].contains("hunter"), "{found:?}");
}

#[test]
fn added_secret_does_not_show_the_other_secrets_as_changed() {
    let [old, new] = ["", "'http://a/', "].map(|first| {
        let text = format!("{}\nnotify: [{first}{{ url: 'http://b/', format: slack }}]", rule(""));
        parse(&text, "lb.yaml", Path::new("/nowhere")).unwrap().plan
    });
    let mut lines = differences(&old, &new).remove(0).lines;
    lines.retain(|line| !line.starts_with(' '));
    assert_eq!(lines, ["+   - url: (hidden)"]);
}

#[test]
fn change_at_the_end_of_a_long_value_is_visible() {
    let networks: String = (0..200).map(|i| format!("10.0.{i}.0/24, ")).collect();
    let template = rule(&format!("access: {{ deny: [{networks}VALUE] }}"));
    assert_eq!(changes(&template, "", "10.1.0.0/16"), [r#"access.deny […] […,"10.1.0.0/16"]"#]);

    let body = "word ".repeat(500);
    let template = rule(&format!("routes: [{{ respond: {{ body: {body}VALUE }} }}]"));
    let found = changes(&template, "before", "after");
    assert!(found[0].contains("before") && found[0].contains("after"), "{found:?}");
}

#[test]
fn every_changed_setting_of_a_rule_is_listed() {
    let headers: String = (0..30).map(|i| format!("x-{i}: VALUE, ")).collect();
    let template = rule(&format!("request_headers: {{ set: {{ {headers} }} }}"));
    assert_eq!(changes(&template, "a", "b").len(), 30);
}

#[test]
fn added_list_item_is_shown_as_yaml_with_its_neighbors() {
    let [old, new] = ["", "d:1,"].map(|item| {
        let text = format!("rules: [{{ listen: 8080, backends: [a:1, b:1, c:1, {item} e:1] }}]");
        parse(&text, "lb.yaml", Path::new("/nowhere")).unwrap().plan
    });
    let expected =
        ["    - address: b:1", "    - address: c:1", "+   - address: d:1", "    - address: e:1"];
    assert_eq!(differences(&old, &new)[0].lines, expected);
}

/// A directory with the rule `web`, in which each site has a file, a log and an upstream.
struct Sites(tempfile::TempDir);

impl Sites {
    fn new(names: impl IntoIterator<Item: AsRef<str>>) -> Self {
        let sites = Sites(tempfile::tempdir().unwrap());
        sites.write("00-web.yaml", "rules: [{ name: web, listen: 8080, protocol: http }]");
        names.into_iter().for_each(|name| sites.set(name.as_ref(), ""));
        sites
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.path().join(file), text).unwrap();
    }

    fn set(&self, name: &str, keys: &str) {
        let text = format!(
            "upstreams: [{{ name: {name}, backends: ['b:1'] }}]\n\
             rules: [{{ extend: web, routes: [{{ match: {{ host: {name}.test }}, \
             upstream: {name}, access_log: {name}.log, {keys} }}] }}]"
        );
        self.write(&format!("{name}.yaml"), &text);
    }

    fn load(&self) -> Plan {
        tidegate_config::load(self.0.path()).unwrap_or_else(|errors| panic!("{errors}")).plan
    }

    /// Removes the directory from the paths in `text`.
    fn shorten(&self, text: &str) -> String {
        text.replace(&format!("{}/", self.0.path().display()), "")
    }
}

#[test]
fn inserted_site_does_not_show_the_others_as_changed() {
    let sites = Sites::new((0..300).map(|index| format!("s{index}")));
    let old = sites.load();
    sites.set("a", "");
    let found = Differences::between(&old, &sites.load());
    assert_eq!(found.settings.len(), 2, "{:?}", found.settings);
    let expected = "upstreams[a] (a.yaml) added, a.test (a.yaml) added";
    assert_eq!(sites.shorten(&found.summarize(&[])), expected);
}

#[test]
fn edit_of_a_shifted_site_shows_its_own_values() {
    let sites = Sites::new(["blog", "git", "wiki"]);
    sites.set("shop", "strip_prefix: /old");
    let old = sites.load();
    sites.set("shop", "strip_prefix: /new");
    fs::remove_file(sites.0.path().join("blog.yaml")).unwrap();
    let new = sites.load();
    let [_upstream, removed, edited] = &differences(&old, &new)[..] else { panic!() };
    assert_eq!((removed.site.as_deref(), &removed.new), (Some("blog.test"), &None));
    assert!(removed.lines.iter().any(|line| line.ends_with("- blog.test")), "{removed:?}");
    assert_eq!((edited.site.as_deref(), edited.line), (Some("shop.test"), Some(2)));
    assert_eq!(edited.lines, ["-   strip_prefix: /old", "+   strip_prefix: /new"]);

    let reload = ConfigChanges::between(&old, &new);
    let expected = "rule web changed (routes): site blog.test (blog.yaml) removed, \
                    site shop.test (shop.yaml) changed";
    assert_eq!(sites.shorten(&reload.rules[0].to_string()), expected);
    assert_eq!(reload.keys, ["upstreams[blog]"]);
}

#[test]
fn changed_referenced_file_names_its_site() {
    let sites = Sites::new(["blog"]);
    sites.set("shop", "error_pages: { 503: busy.html }");
    sites.write("busy.html", "one");
    let old = sites.load();
    sites.write("busy.html", "two");
    sites.set("a", "");
    let summary = sites.shorten(&Differences::between(&old, &sites.load()).summarize(&[]));
    assert!(summary.ends_with("added, shop.test (shop.yaml) changed"), "{summary}");
}

#[test]
fn edits_of_a_match_and_of_the_order_are_attributed_to_the_site() {
    let route = |keys: &str| format!("{{ match: {{ {keys} }}, respond: 200 }},");
    let (first, second) = (route("host: a, path_regex: x"), route("host: a, path_regex: y"));
    for (old, new, expected) in [
        (route("host: a"), route("host: [a, www.a]"), "a changed"),
        (route("host: a"), route("host: b"), "a removed, b added"),
        (first.clone(), second.clone(), "a changed"),
        (first.clone(), format!("{first}{second}"), "a changed"),
        (format!("{first}{second}"), format!("{second}{first}"), "a changed"),
        (route("host: a"), route("host: a") + &route("path: /x"), "web changed"),
    ] {
        let [old, new] = [old, new].map(|routes| {
            let text = rule(&format!("routes: [{routes}]"));
            parse(&text, "lb.yaml", Path::new("/nowhere")).unwrap().plan
        });
        assert_eq!(Differences::between(&old, &new).summarize(&[]), expected);
    }
}

#[test]
fn reload_summary_counts_the_sites_that_it_omits() {
    let sites = Sites::new([""; 0]);
    let old = sites.load();
    (0..30).for_each(|index| sites.set(&format!("s{index}"), ""));
    let rule = ConfigChanges::between(&old, &sites.load()).rules.remove(0);
    assert_eq!((rule.sites.len(), rule.site_count), (20, 30));
    assert!(rule.to_string().ends_with(" added and 25 more sites"), "{rule}");
}
