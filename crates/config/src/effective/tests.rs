use std::path::Path;

use super::*;
use crate::Loaded;
use crate::load::parse_with_env;
use crate::tests::parse;

/// Asserts that the effective configuration of `loaded` loads as an equivalent configuration.
#[track_caller]
pub(crate) fn assert_effective_config_round_trips(loaded: &Loaded) {
    let dir = loaded.plan.written.dir.clone();
    for changed in [false, true] {
        let options = ShowOptions { changed, rule: None };
        for reveal_secrets in [true, false] {
            let shown =
                show_with(&loaded.plan, &options, &[], reveal_secrets, Some(Format::Yaml), |_| {})
                    .unwrap()
                    .to_yaml();
            let reloaded = parse(&shown, "shown.yaml", &dir)
                .unwrap_or_else(|errors| panic!("{errors}\nof what is shown:\n{shown}"));
            if reveal_secrets {
                assert_eq!(reloaded.plan, loaded.plan, "{shown}");
                // An explicit default must not cause a new warning.
                let known = |text: &str| loaded.warnings.iter().any(|known| known.message == text);
                let new_warning = reloaded.warnings.iter().find(|warning| !known(&warning.message));
                assert!(new_warning.is_none(), "{new_warning:?} of\n{shown}");
            }
        }
    }
}

fn plan(text: &str) -> Plan {
    parse(text, "lb.yaml", Path::new("/etc/tidegate"))
        .unwrap_or_else(|errors| panic!("{errors}"))
        .plan
}

fn effective_yaml(text: &str, changed: bool) -> String {
    show(&plan(text), &ShowOptions { changed, rule: None }, &[]).unwrap().to_yaml()
}

/// The line of `yaml` that contains `key`, without the padding before its comment.
#[track_caller]
fn line(yaml: &str, key: &str) -> String {
    let found = yaml.lines().find(|line| line.trim_start_matches([' ', '-']).starts_with(key));
    let found = found.unwrap_or_else(|| panic!("no {key} in\n{yaml}"));
    found.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn routes_get_their_defaults_one_at_a_time() {
    let text = "rules:
  - listen: 127.0.0.1:8001
    protocol: http
    routes:
      - match: { host: a.test }
        backends: [{ address: '127.0.0.1:1', weight: 1 }, { address: '127.0.0.1:2', weight: 7 }]
";
    assert_eq!(line(&effective_yaml(text, true), "weight"), "weight: 7 # line 6");
    let (tree, files) = plan(text).written.source.expand(|_, _| {}).unwrap();
    let (checked, ..) = schema_check::check(tree, File::KEYS, files);
    let (rule, _) = expansion::Expander::for_list("rules").unwrap().expand(&checked["rules"][0]);
    assert!(rule["routes"][0].is_null() && rule["idle_timeout"].is_string());
}

#[test]
fn health_check_timeout_depends_on_the_type() {
    for (check, key, value) in [
        ("{}", "timeout", "1s"),
        ("{ type: postgres, user: u }", "timeout", "1s"),
        ("{ type: redis, role: primary, password: p, tls: true }", "timeout", "1s"),
        ("{ type: http, interval: 2s }", "# timeout", "2s"),
        ("{ type: patroni, role: primary }", "# timeout", "3s"),
    ] {
        let rule = format!("listen: '127.0.0.1:8001', backends: ['a:1'], health_check: {check}");
        let options = ShowOptions { changed: false, rule: None };
        let config = show(&plan(&format!("rules: [{{ {rule} }}]")), &options, &[]).unwrap();
        assert_eq!(config.to_json()["rules"][0]["health_check"]["timeout"], value, "{check}");

        let yaml = config.to_yaml();
        let section = &yaml[yaml.find("health_check:").unwrap()..];
        let shown = if key.starts_with('#') { "auto" } else { value };
        assert_eq!(line(section, key), format!("{key}: {shown} # default"), "{check}");
    }
}

#[test]
fn auto_is_not_a_change() {
    let rule = "listen: '127.0.0.1:8001', backends: ['a:1'], connect_attempts: auto";
    let yaml = effective_yaml(&format!("rules: [{{ {rule}, panic_threshold: 0% }}]"), true);
    assert!(!yaml.contains("connect_attempts") && yaml.contains("panic_threshold"), "{yaml}");
}

#[test]
fn annotates_each_value_with_its_origin() {
    let yaml = effective_yaml(
        "rules:
  - listen: \"127.0.0.1:8001\"
    backends: [\"127.0.0.1:1\"]
    idle_timeout: 5m
    rate_limit: { connections_per_second: 5 }
access_log: ./access.log
",
        false,
    );
    assert_eq!(line(&yaml, "idle_timeout"), "idle_timeout: 5m # line 4");
    assert_eq!(line(&yaml, "# connect_attempts"), "# connect_attempts: auto # default");
    assert_eq!(line(&yaml, "shutdown_timeout"), "shutdown_timeout: 30s # default");
    assert_eq!(line(&yaml, "max_ejected"), "max_ejected: \"50%\" # default");
    assert_eq!(line(&yaml, "# panic_threshold"), "# panic_threshold: auto # default");
    assert_eq!(line(&yaml, "# burst"), "# burst: 5 # default");
    assert_eq!(line(&yaml, "# name"), "# name: \"127.0.0.1:8001\" # default");
    assert_eq!(line(&yaml, "output"), "output: /etc/tidegate/access.log # line 6");
}

#[test]
fn defaults_use_configuration_syntax() {
    let text = "rules: [{ listen: \"127.0.0.1:1\", protocol: http, backends: [\"127.0.0.1:2\"], retries: {} }]";
    assert_effective_config_round_trips(&parse(text, "lb.yaml", Path::new("")).unwrap());
    let yaml = effective_yaml(text, false);
    let causes = "on: [connect, refused, \"502\", \"503\", \"504\"] # default";
    assert_eq!(line(&yaml, "on:"), causes);
    assert_eq!(line(&yaml, "budget"), "budget: \"20%\" # default");
}

#[test]
fn changed_option_shows_only_non_default_values() {
    let text = "workers: 2
shutdown_timeout: 30s
rules:
  - { name: web, listen: \"127.0.0.1:8001\", backends: [{ address: \"127.0.0.1:1\", weight: 1 }], balance: random }
";
    let yaml = effective_yaml(text, true);
    let lines: Vec<_> =
        yaml.lines().map(|line| line.split("  #").next().unwrap().trim_end()).collect();
    let expected = [
        "workers: 2",
        "rules:",
        "  - name: web",
        "    listen: [\"127.0.0.1:8001\"]",
        "    balance: random",
        "    backends:",
        "      - address: \"127.0.0.1:1\"",
    ];
    assert_eq!(lines, expected);
}

/// Each `geheim` value is a secret that must be hidden, and each `offen` value must stay
/// visible.
#[test]
fn redacts_all_secrets() {
    let text = "rules:
  - name: web
    listen: \"127.0.0.1:8001\"
    protocol: http
    backends: [\"127.0.0.1:1\"]
    health_check: { type: redis, password: geheim1 }
    routes:
      - match: { path: /a, headers: { x-api-key: geheim2 } }
        redirect: \"https://u:geheim3@h/?token=geheim4&a=offen1\"
      - match: { path: /a, headers: { x-api-key: geheim5, x-stage: offen2 } }
        backends: [\"127.0.0.1:2\"]
        health_check: { send: 'AUTH geheim6\\r\\n', expect: OK }
        request_headers: { set: { authorization: geheim7, x-stage: offen3 } }
        response_headers: { add: { set-cookie: geheim8 } }
";
    let plan = plan(text);
    assert!(!format!("{plan:?}").contains("geheim1"));
    let shown = show(&plan, &ShowOptions::default(), &[]).unwrap();
    for text in [shown.to_yaml(), shown.to_json().to_string()] {
        assert!(!text.contains("geheim"), "{text}");
        assert!((1..=3).all(|n| text.contains(&format!("offen{n}"))), "{text}");
    }
}

#[test]
fn shows_variable_names_instead_of_values() {
    let text = "workers: \"${COUNT}\"
access_log: \"./${WORD}.log\"
trusted_proxies: \"10.0.0.${COUNT}\"
rules:
  - name: web
    listen: \"127.0.0.1:800${COUNT}\"
    protocol: \"${PROTOCOL}\"
    panic_threshold: \"1${COUNT}%\"
    backends: [\"127.0.0.1:${NO_PORT:-2}\", \"${WORD}:80\"]
    health_check: { type: redis, password: \"${WORD:-x}\" }
    routes:
      - match: { path: /a, headers: { x-stage: \"${WORD}\" } }
        redirect: \"https://h/${WORD}?token=${WORD}\"
      - match: { path: /b }
        respond: { body: \"${WORD}\" }
      - match: { path: /c }
        backends: [\"127.0.0.1:2\"]
        health_check: { send: 'AUTH ${WORD}\\r\\n', expect: \"${WORD}\" }
        request_headers: { set: { authorization: \"Bearer ${WORD}\", x-origin-verify: \"${WORD}\" } }
";
    let environment = |name: &str| match name {
        "COUNT" => Some("3".into()),
        "PROTOCOL" => Some("http".into()),
        "WORD" => Some("correct-horse-battery".into()),
        _ => None,
    };
    let parse_plan = |text: &str| {
        let result = parse_with_env(text, "lb.yaml", Path::new("/etc/tidegate"), &environment);
        result.unwrap_or_else(|errors| panic!("{errors}\nof\n{text}")).plan
    };
    let plan = parse_plan(text);
    for changed in [false, true] {
        let shown = show(&plan, &ShowOptions { changed, rule: None }, &[]).unwrap();
        let yaml = shown.to_yaml();
        for text in [&yaml, &shown.to_json().to_string()] {
            assert!(!text.contains("correct-horse"), "{text}");
        }
        assert_eq!(parse_plan(&yaml), plan, "{yaml}");
        for line in [
            r#"workers: "${COUNT}""#,
            r#"output: "/etc/tidegate/${WORD}.log""#,
            r#"trusted_proxies: ["10.0.0.${COUNT}"]"#,
            r#"listen: ["127.0.0.1:800${COUNT}"]"#,
            r#"protocol: "${PROTOCOL}""#,
            r#"panic_threshold: "1${COUNT}%""#,
            r#"address: "${WORD}:80""#,
            r#"password: "${WORD}""#,
            r#"x-stage: "${WORD}""#,
            r#"to: "https://h/${WORD}?token=${WORD}""#,
            r#"body: "${WORD}""#,
            r#"send: "AUTH ${WORD}\\r\\n""#,
            r#"expect: "${WORD}""#,
            r#"authorization: "Bearer ${WORD}""#,
            r#"x-origin-verify: "${WORD}""#,
        ] {
            assert!(yaml.contains(line), "no {line} in\n{yaml}");
        }
    }
}

#[test]
fn default_of_unset_variable_is_treated_as_literal() {
    let text = "rules: [{ listen: \"127.0.0.1:1\", backends: [\"127.0.0.1:${NO_PORT:-2}\"], health_check: { type: redis, password: \"${NO_SECRET:-geheim}\" } }]";
    let yaml = effective_yaml(text, false);
    assert!(yaml.contains("password: \"(hidden 1)\""), "{yaml}");
    assert!(yaml.contains("address: \"127.0.0.1:2\""), "{yaml}");
}

#[test]
fn single_rule_output_is_a_valid_configuration() {
    let text = "workers: 1\nrules:\n  - { name: a, listen: \"127.0.0.1:1\", backends: [\"127.0.0.1:9\"] }\n  - { name: b, listen: \"127.0.0.1:2\", backends: [\"127.0.0.1:9\"] }\n";
    let options = |name: &str| ShowOptions { changed: false, rule: Some(name.to_owned()) };
    let yaml = show(&plan(text), &options("b"), &[]).unwrap().to_yaml();
    let single_rule_plan = parse(&yaml, "b.yaml", Path::new("")).unwrap().plan;
    assert_eq!((single_rule_plan.rules.len(), &*single_rule_plan.rules[0].name.0), (1, "b"));
    let unknown = show(&plan(text), &options("c"), &[]).unwrap_err();
    assert_eq!(unknown, "there is no rule `c`; the rules are: a, b");
}

#[test]
fn shows_backend_overrides() {
    let text = "rules:
  - name: web
    listen: \"127.0.0.1:8001\"
    protocol: http
    backends: [\"127.0.0.1:1\", \"127.0.0.1:2\", \"127.0.0.1:3\"]
    routes:
      - { name: api, match: { path: /a }, backends: [\"127.0.0.1:1\"] }
";
    let override_of = |pool: &str, port: u16, change| OverriddenBackend {
        pool: pool.into(),
        backend: format!("127.0.0.1:{port}").parse().unwrap(),
        change,
        attribution: "at n2".to_owned(),
    };
    let changes = [
        override_of("web", 1, BackendChange::Removed),
        override_of("web", 2, BackendChange::Weight(7)),
        override_of("web", 3, BackendChange::Drained),
        override_of("web/api", 4, BackendChange::Added { weight: 2 }),
        // This backend has since been added to the file.
        override_of("web/api", 1, BackendChange::Added { weight: 2 }),
    ];
    let shown = show(&plan(text), &ShowOptions::default(), &changes).unwrap();
    let yaml = shown.to_yaml();
    assert_eq!(line(&yaml, "# 127"), "# 127.0.0.1:1 was removed at n2");
    assert_eq!(line(&yaml, "weight: 7"), "weight: 7 # set at n2");
    assert_eq!(
        line(&yaml, "address: \"127.0.0.1:3\""),
        "- address: \"127.0.0.1:3\" # drained at n2"
    );
    let rules = parse(&yaml, "lb.yaml", Path::new("")).unwrap().plan.rules;
    let backends = |pool: &tidegate_proxy::upstream::PoolPlan| {
        pool.backends
            .iter()
            .map(|backend| (backend.address.port, backend.weight))
            .collect::<Vec<_>>()
    };
    assert_eq!(backends(&rules[0].pool), [(2, 7), (3, 1)]);
    let route = &rules[0].http.as_ref().unwrap().routes[0];
    assert_eq!(backends(&route.action.groups()[0].pool), [(1, 1), (4, 2)]);
    assert_eq!(shown.origins()["rules[0].backends[0].weight"], "set at n2");
}

#[test]
fn only_the_requested_routes_are_expanded() {
    let plan = plan(
        "rules: [{ listen: 8080, protocol: http, \
         routes: [{ match: { path: /a }, respond: 201 }, { respond: 202 }] }]",
    );
    for (field, expected) in [
        ("rules[0]", [Some(201), Some(202)]),
        ("rules[0].routes", [Some(201), Some(202)]),
        ("rules[0].routes[1].respond.status", [None, Some(202)]),
        ("rules[0].listen", [None, None]),
    ] {
        let settings = settings_at(&plan, &[field.to_owned()]).unwrap();
        let status = |i: usize| settings["rules"][0]["routes"][i]["respond"]["status"].as_u64();
        assert_eq!([status(0), status(1)], expected, "{field}");
    }
}

#[test]
fn rendering_items_early_does_not_change_the_output() {
    let plan = plan(
        "upstreams: [{ name: a, backends: ['127.0.0.1:1'] }, { name: b, backends: ['127.0.0.1:2'] }]
rules:
  - { listen: 8001, upstream: a }
  - name: web
    listen: 8002
    protocol: http
    routes: [{ match: { path: /b }, upstream: b }, { respond: { status: 200, body: \"a\\nb\" } }]
",
    );
    for (changed, rule) in [(false, None), (true, None), (false, Some("web".to_owned()))] {
        let options = ShowOptions { changed, rule };
        let tree = show(&plan, &options, &[]).unwrap();
        assert_eq!(show_as(Format::Yaml, &plan, &options, &[]).unwrap().to_yaml(), tree.to_yaml());
        let json = show_as(Format::Json, &plan, &options, &[]).unwrap();
        assert_eq!(serde_json::to_string(&json).unwrap(), tree.to_json().to_string());
        assert_eq!(json.origins(), tree.origins());
    }
}
