//! `extend`, which adds the routes of a file to a rule in another file.

use super::*;
use crate::bundle::Bundle;
use crate::effective::{ShowOptions, show};
use crate::node_template::SavedSettings;
use crate::tests::directory::Dir;

const WEB: &str = "rules:\n  - name: web\n    listen: \":8080\"\n    protocol: http\n";
const OFFICE: &str = "access: { allow: [192.0.2.0/24] }";
/// The default directory depends on the location of the files, so their plans would differ.
const NO_STATE: (&str, &str) = ("node.yaml", "state_dir: none\n");

/// A file whose `routes` start on line 4, one per line. Each forwards unless it has `respond`.
fn site(routes: &[&str]) -> String {
    format!("rules:\n  - extend: web\n{}", route_list(routes))
}

/// The rule `web`, whose `routes` start on line 6.
fn web(routes: &[&str]) -> String {
    format!("{WEB}{}", route_list(routes))
}

fn route_list(routes: &[&str]) -> String {
    let mut text = "    routes:\n".to_owned();
    for keys in routes {
        let action = if keys.contains("respond") && !keys.contains("routes") {
            ""
        } else {
            ", backends: \"app:1\""
        };
        text += &format!("      - {{ {keys}{action} }}\n");
    }
    text
}

#[track_caller]
fn load_files(files: &[(&str, &str)]) -> Loaded {
    Dir::with_files(&[files, &[NO_STATE]].concat())
        .load()
        .unwrap_or_else(|errors| panic!("{errors}"))
}

#[track_caller]
fn warnings(files: &[(&str, &str)]) -> Vec<String> {
    let dir = Dir::with_files(files);
    let warnings = dir.load().unwrap_or_else(|errors| panic!("{errors}")).warnings;
    warnings.iter().map(|warning| dir.shorten(&warning.format_with_file(""))).collect()
}

#[track_caller]
fn errors(files: &[(&str, &str)]) -> Vec<String> {
    Dir::with_files(files).load().unwrap_err().lines().map(str::to_owned).collect()
}

#[track_caller]
fn assert_starts(lines: &[String], expected: &[&str]) {
    let agree = lines.iter().zip(expected).all(|(line, start)| line.starts_with(start));
    assert!(agree && lines.len() == expected.len(), "{lines:#?}\nexpected {expected:#?}");
}

#[test]
fn sites_equal_routes_in_the_rule_whatever_their_files_are_called() {
    let own = "match: { host: z.test }";
    let blog =
        ["match: { host: blog.test, path_regex: z }", "match: { host: blog.test, path_regex: a }"];
    let shop =
        "match: { host: [Shop.test, a.test] }, routes: { match: { path: /a }, respond: 204 }";
    let limit = "    rate_limit: { requests_per_second: 5 }\n";
    let expected = load_valid(&(web(&[own, blog[0], blog[1], shop]) + limit)).plan;

    let texts = [web(&[own]) + limit, site(&blog), site(&[shop])];
    for names in [["1.yaml", "2.yaml", "3.yaml"], ["3.yaml", "2.yaml", "1.yaml"]] {
        let loaded = load_files(&Vec::from_iter(names.into_iter().zip(texts.iter().map(|t| &**t))));
        assert_eq!(loaded.warnings, []);
        assert_eq!(loaded.plan, expected);
        effective::tests::assert_effective_config_round_trips(&loaded);
    }
    let one_file = texts[2].clone() + &texts[0]["rules:\n".len()..] + &texts[1]["rules:\n".len()..];
    assert_eq!(load_valid(&one_file).plan, expected);
}

#[test]
fn sites_accept_every_spelling_of_a_file() {
    let expected = load_valid(&web(&["match: { host: a.test }"])).plan;
    let plain = site(&["match: { host: a.test }"]);
    let rule = "rules: { name: \"${UNSET_NAME:-web}\", listen: 8080, protocol: HTTP, routes: }";
    for text in [
        &*format!("\u{feff}{}", plain.replace('\n', "\r\n")),
        &plain.replace("extend: web", "Extend: ${UNSET_NAME:-web}"),
        "rules: { routes: { Match: { Host: a.test }, backends: \"app:1\" }, extend: web }",
        &format!("x-web: &web {{ extend: web }}\n{}", plain.replace("extend: web", "<<: *web")),
    ] {
        assert_eq!(load_files(&[("a.yaml", text), ("web.yaml", rule)]).plan, expected, "{text}");
    }
}

#[test]
fn named_http_rule_needs_no_sites() {
    for text in ["", &site(&[])] {
        let with_defaults = format!("{WEB}    sticky: cookie\n");
        assert_starts(&warnings(&[("web.yaml", &with_defaults), ("shop.yaml", text)]), &[]);
        let loaded = load_files(&[("web.yaml", WEB), ("shop.yaml", text)]);
        assert_eq!(loaded.warnings, []);
        let rule = &loaded.plan.rules[0];
        assert!(rule.pool.backends.is_empty() && rule.http.as_ref().unwrap().routes.is_empty());
        effective::tests::assert_effective_config_round_trips(&loaded);
    }
    // No other file can extend this rule, so its backends may have been forgotten.
    assert!(load_valid(WEB).warnings[0].message.contains("every request gets 404"));
    for text in [WEB.replace("name: web\n    ", ""), WEB.replace("http", "tcp")] {
        assert_eq!(error_lines(&text), ["2 rules[0].backends: is missing"]);
    }
}

#[test]
fn destination_without_a_value_is_an_error_unless_the_rule_has_sites() {
    for key in ["backends", "routes"] {
        let rule = format!("{WEB}    {key}:\n      # - app:1\n");
        let errors = Dir::with_files(&[("web.yaml", &rule), ("a.yaml", "")]).load().unwrap_err();
        assert!(errors.contains("rules[0].backends: is missing"), "{errors}");
        load_files(&[("web.yaml", &rule), ("a.yaml", &site(&["match: { host: a.test }"]))]);
    }
}

#[test]
fn errors_name_the_file_line_and_field_of_the_site() {
    let rules = web(&["name: main, match: { host: main.test }"])
        + "  - { name: db, listen: 5432, backends: \"db:1\" }\n";
    let blog = site(&["match: { host: blog.test }"]);
    let valid = site(&["match: { host: shop.test }"]);
    for (text, expected) in [
        (valid.replace("web", "wbe"), "2:13: rules[0].extend: no rule has the name `wbe`; did you"),
        (valid.replace("web", "db"), "2:13: rules[0].extend: the rule `db` does not have"),
        (valid.replace("web", "[web]"), "2:13: rules[0].extend: found a list"),
        (valid.replace("web", "${UNSET_NAME}"), "2:13: rules[0].extend: "),
        (valid.clone() + "    listen: 81\n", "5:5: rules[0].listen: `extend` adds only `routes`"),
        (valid.clone() + "    routes: []\n", "5:5: rules[0].routes: `routes` is set twice"),
        ("rules:\n  - extend: web\n".to_owned(), "2:5: rules[0].routes: is missing"),
        ("extend: web\n".to_owned(), "1:1: extend: unknown key `extend`; move it and its `routes`"),
        (site(&["name: all"]), "4:9: rules[0].routes[0].match: has no `host`"),
        (site(&["match: { path: /a }"]), "4:11: rules[0].routes[0].match: has no `host`"),
        (site(&["match: { hots: a.test }"]), "4:20: rules[0].routes[0].match.hots: unknown key"),
        (site(&["match: { host: [] }"]), "4:20: rules[0].routes[0].match.host: is empty"),
        (
            site(&[
                "match: { host: a.test }",
                "match: { host: b.test }, upstream: a, respond: 200",
            ]),
            "5:",
        ),
        (
            site(&["name: main, match: { host: shop.test }"]),
            "4:17: rules[0].routes[0].name: `main` is already the name of the route at web.yaml:6",
        ),
        (
            site(&["name: copy, match: { host: blog.test }"]),
            "4:9: rules[0].routes[0]: the route at blog.yaml:4 matches the same requests",
        ),
    ] {
        let dir = Dir::with_files(&[("web.yaml", &rules), ("blog.yaml", &blog), ("x.yaml", &text)]);
        let errors = Vec::from_iter(dir.load().unwrap_err().lines().map(str::to_owned));
        assert_starts(&errors, &[&format!("x.yaml:{expected}")]);
    }
    assert_eq!(error_lines(&valid), ["2 rules[0].extend: no rule has the name `web`"]);
}

#[test]
fn hints_for_client_certificates_name_both_steps() {
    let rule = format!("{WEB}    tls: {{ acme: {{ domains: a.example.com }} }}\n");
    let host = "match: { host: a.example.com }";
    for setting in ["tls: { client_ca: ca.crt }", "client_ca: ca.crt", "ssl_verify_client: on"] {
        let in_site = format!("{}    {setting}\n", site(&[host]));
        let in_route = site(&[&format!("{host}, {setting}")]);
        for text in [in_site, in_route] {
            let found = errors(&[("web.yaml", &rule), ("a.yaml", &text)]).concat();
            let steps = ["`client_auth: optional`", "`authorization: { rules: [{ identity: \"*\""];
            assert!(steps.iter().all(|step| found.contains(step)), "{found}");
            assert!(found.contains("has no `client_ca` yet"), "{found}");
        }
    }
}

#[test]
fn bundle_contains_the_certificate_of_a_site() {
    let shop =
        site(&["match: { host: shop.test }, certificates: { cert: shop.crt, key: shop.key }"]);
    let rule = format!("{WEB}    tls: {{ strict_sni: true }}\n");
    let dir = Dir::with_files(&[("web.yaml", &rule), ("shop.yaml", &shop)]);
    crate::tests::certs::write(&dir.path().join("shop"), &["shop.test"]);
    let files = Bundle::build(dir.path()).unwrap().0.export();
    for name in ["shop.crt", "shop.key"] {
        let contents = std::fs::read(dir.path().join(name)).unwrap();
        assert!(files.values().any(|file| *file == contents), "{name}");
    }
}

#[test]
fn each_site_that_bypasses_a_protected_route_is_reported() {
    let nested = "match: { host: a.test }, routes: [{ match: { path: /up }, respond: 200 }]";
    let (first, second) = (site(&[nested]), site(&["match: { host: b.test }"]));
    for (protected, key) in [
        (&*format!("match: {{ path_prefix: /admin }}, {OFFICE}"), "access"),
        (&format!("name: rest, {OFFICE}"), "access"),
        ("match: { path_prefix: /.git }, respond: 403", "respond"),
        ("match: { path_prefix: /old }, respond: 410", "respond"),
        ("match: { path: /login }, rate_limit: { limit: 5, window: 1m }", "rate_limit"),
    ] {
        let mut rule = web(&[protected]);
        // A site with the same backend would enforce the limit too.
        if key == "rate_limit" {
            rule = rule.replace("app:1", "other:1");
        }
        let files = [("web.yaml", &*rule), ("a.yaml", &first), ("b.yaml", &second)];
        let (found, place) = match key == "access" || protected.ends_with("403") {
            true => (errors(&files), "9: rules[0].routes[0].access"),
            false => (warnings(&files), "11: rules[0].routes[0].match"),
        };
        let expected = ["a", "b"].map(|name| {
            format!(
                "{name}.yaml:4:{place}: `{name}.test/` bypasses the `{key}` \
                 of the route at web.yaml:6"
            )
        });
        assert_starts(&found, &[&expected[0], &expected[1]]);
    }
}

#[test]
fn site_gets_one_error_for_each_barrier() {
    let nested = "routes: [{ match: { path: /admin/a } }, { match: { path: /admin/b } }]";
    let rule = web(&[
        &format!("match: {{ path_prefix: /admin }}, {OFFICE}, {nested}"),
        "match: { path_prefix: /.git }, respond: 403",
    ]);
    let [first, second] =
        ["a", "b"].map(|name| site(&[&format!("match: {{ host: {name}.test }}")]));
    let found = errors(&[("web.yaml", &rule), ("a.yaml", &first), ("b.yaml", &second)]);
    assert_eq!(found.len(), 4, "{found:#?}");
    for file in ["a.yaml", "b.yaml"] {
        for key in ["`access`", "`respond`"] {
            let is_expected = |text: &String| text.starts_with(file) && text.contains(key);
            assert!(found.iter().any(is_expected), "{file} {key}: {found:#?}");
        }
    }
}

#[test]
fn waiver_covers_the_nested_routes_that_inherit_the_protection() {
    let rule = web(&[&format!("name: rest, {OFFICE}, routes: [{{ match: {{ path: /a }} }}]")]);
    let public = site(&["match: { host: a.test }, access: { allow: [0.0.0.0/0, \"::/0\"] }"]);
    let found = warnings(&[("web.yaml", &rule), ("a.yaml", &public)]);
    assert!(!found.iter().any(|text| text.starts_with("a.yaml")), "{found:#?}");
}

#[test]
fn deny_list_of_a_site_waives_nothing() {
    let admin = format!("match: {{ path_prefix: /admin }}, {OFFICE}");
    let first = site(&["match: { host: a.test }"]);
    for (protected, access) in [
        (&*admin, "deny: [198.51.100.7]"),
        (&format!("name: rest, {OFFICE}"), "deny: [198.51.100.7]"),
    ] {
        let rule = web(&[protected]);
        let second = site(&[&format!("match: {{ host: b.test }}, access: {{ {access} }}")]);
        let found = errors(&[("web.yaml", &rule), ("a.yaml", &first), ("b.yaml", &second)]);
        assert_starts(&found, &["a.yaml:4:", "b.yaml:4:"]);
        assert!(found[1].contains("`b.test/` bypasses the `access` of the route"), "{found:?}");
    }
}

#[test]
fn sites_that_keep_or_waive_the_protection_get_no_warning() {
    let admin = format!("match: {{ path_prefix: /admin }}, {OFFICE}");
    let rest = format!("name: rest, {OFFICE}");
    for (own, added) in [
        (&*admin, &*format!("match: {{ host: a.test }}, routes: [{{ {admin} }}]")),
        (&admin, "match: { host: a.test, path_prefix: /api }"),
        (&admin, "match: { host: a.test }, access: { allow: [198.51.100.0/24] }"),
        (
            &admin,
            "match: { host: a.test }, routes: [{ match: { path_prefix: /admin }, access: { allow: [198.51.100.0/24] } }]",
        ),
        (&rest, &format!("match: {{ host: a.test }}, {OFFICE}")),
        (&rest, "match: { host: a.test }, access: { allow: [0.0.0.0/0, \"::/0\"] }"),
        ("respond: 404", "match: { host: a.test }"),
        (&format!("match: {{ host: b.test }}, {OFFICE}"), "match: { host: a.test }"),
    ] {
        assert_starts(&warnings(&[("web.yaml", &web(&[own])), ("a.yaml", &site(&[added]))]), &[]);
    }
}

#[test]
fn site_that_shadows_the_host_of_another_file_gets_a_warning() {
    for (shadowed, winner, is_reported) in [
        ("host: a.test", "host: a.test, path_prefix: /api", true),
        ("host: a.test", "host: \"A.test.:8080\"", true),
        ("host: \"*.test\"", "host: a.test", true),
        ("host: a.test, path_prefix: /api", "host: a.test, path_regex: php$", true),
        ("host: a.test, path_prefix: /api", "host: a.test, path_prefix: /blog", false),
        ("host: a.test, method: GET", "host: a.test, method: POST", false),
        ("host: \"*.a.test\"", "host: a.test", false),
    ] {
        let [shadowed, winner] = [shadowed, winner].map(|keys| format!("match: {{ {keys} }}"));
        let added = site(&[&winner]);
        for (rule, other, location) in [
            (WEB.to_owned(), site(&[&shadowed]), "old.yaml:4"),
            (web(&[&shadowed]), String::new(), "web.yaml:6"),
        ] {
            let found =
                warnings(&[("web.yaml", &rule), ("old.yaml", &other), ("new.yaml", &added)]);
            assert_starts(&found, &["new.yaml:4:11: "][..usize::from(is_reported)]);
            let names_other = |text: &String| text.contains("shadows") && text.contains(location);
            assert!(found.iter().all(names_other), "{found:?}");
        }
        let together = site(&[&shadowed, &winner]);
        assert_starts(&warnings(&[("web.yaml", WEB), ("a.yaml", &together)]), &[]);
    }
}

#[test]
fn effective_configuration_backup_and_export_keep_the_sites() {
    let shop = site(&["match: { host: shop.test }, routes: { match: { path: /a }, respond: 204 }"]);
    let dir = Dir::with_files(&[("web.yaml", WEB), ("shop.yaml", &shop), NO_STATE]);
    let plan = dir.load().unwrap().plan;
    let origins = show(&plan, &ShowOptions::default(), &[]).unwrap().origins();
    let (_, origin) = origins.iter().find(|(field, _)| field.contains(".match.host")).unwrap();
    assert_eq!(dir.shorten(origin), "shop.yaml:4");
    let location = plan.written.route_location("web", "shop.test/a").unwrap();
    assert_eq!(dir.shorten(&location), "shop.yaml:4");

    let (saved, _) = SavedSettings::capture(&plan).unwrap();
    assert_eq!(load_valid(&saved.to_yaml()).plan, plan);

    std::fs::remove_file(dir.path().join(NO_STATE.0)).unwrap();
    let (bundle, _) = Bundle::build(dir.path()).unwrap();
    let (exported, files) = (Dir::with_files(&[]), bundle.export());
    assert_eq!(files[Path::new("shop.yaml")], shop.as_bytes());
    for (name, contents) in files {
        std::fs::write(exported.path().join(name), contents).unwrap();
    }
    assert!(Bundle::build(exported.path()).unwrap().0 == bundle);
}

/// The comparisons of routes have a budget, which must last until the final site.
#[test]
fn last_of_a_thousand_sites_gets_its_error() {
    let rule = web(&[&format!("name: rest, {OFFICE}")]);
    let mut files = vec![("web.yaml".to_owned(), rule)];
    for number in 0..1000 {
        let text = site(&[&format!("match: {{ host: s{number:03}.test }}")]);
        files.push((format!("s{number:03}.yaml"), text));
    }
    let found = errors(&Vec::from_iter(files.iter().map(|(name, text)| (&**name, &**text))));
    assert!(found[199].starts_with("s199.yaml:4:9: "), "{}", found[199]);
    assert!(found[200].ends_with("and 800 more"), "{}", found[200]);
}
