use std::path::Path;

use tidegate_config::parse;

use super::differences;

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
