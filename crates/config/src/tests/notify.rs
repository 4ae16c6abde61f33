//! The `notify:` section.

use super::*;
use crate::effective::{ShowOptions, show};
use crate::plan::webhook::MessageFormat::{Json, Slack, Teams};

#[test]
fn url_appears_in_no_output() {
    let plan = load_valid(&(rule("") + "notify: http://127.0.0.1:1/private")).plan;
    let shown = show(&plan, &ShowOptions { changed: false, rule: None }, &[]).unwrap().to_yaml();
    assert!(shown.contains("after: 10s") && !shown.contains("/private"), "{shown}");
    assert!(!format!("{plan:?}").contains("/private"));
    for (items, expected) in [
        ("a.test/private", "not a valid URL"),
        ("'http://a.test/private x'", "not a valid URL"),
        ("{ format: 'http://a.test/private' }", "json or slack or teams"),
        ("{ 'http://a.test/private': slack }", "unknown key"),
        ("'http://a.test/private', 'http://a.test:80/private'", "the same URL"),
    ] {
        let errors = load_invalid(&format!("{}notify: [{items}]", rule(""))).to_string();
        assert!(errors.contains(expected) && !errors.contains("private"), "{errors}");
    }
}

#[test]
fn secret_file_is_decoded_and_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let write = |text: String| std::fs::write(dir.path().join("secret"), text).unwrap();
    let key = |plan: &Plan| plan.webhooks().next().unwrap().secret.clone().unwrap().key;
    let text = rule("") + "notify: [{ url: 'http://127.0.0.1:1/', secret_file: secret }]";
    write(format!("\u{feff}whsec_{}YQ== \r\n", "YWFh".repeat(8)));
    let plan = parse(&text, "lb.yaml", dir.path()).unwrap().plan;
    assert_eq!(key(&plan), [b'a'; 25]);

    write("YmJi".repeat(8));
    assert_eq!(key(&plan.reload_material().0), [b'b'; 24]);
    write("YmJi".repeat(7));
    let (kept, errors) = plan.reload_material();
    assert_eq!((key(&kept), errors.len()), (key(&plan), 1));
}

#[test]
fn format_defaults_to_the_one_that_the_receiver_displays() {
    for (item, expected) in [
        ("'https://a.1.environment.api.powerplatform.com/workflows/1'", Teams),
        ("'https://PROD-1.westus.logic.azure.com:443/workflows/1'", Teams),
        ("{ url: 'https://prod-1.westus.logic.azure.com/workflows/1', format: json }", Json),
        ("'https://hooks.slack.com/services/1'", Slack),
        ("{ url: 'http://a.test/', format: teams }", Teams),
        ("'http://a.test/.logic.azure.com'", Json),
    ] {
        let plan = load_valid(&format!("{}notify: [{item}]", rule(""))).plan;
        assert_eq!(plan.webhooks().next().unwrap().format, expected, "{item}");
    }
}
