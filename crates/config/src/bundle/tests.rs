use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use tidegate_cluster::transport::keyring::{Key, KeyId, Keyring};

use super::*;
use crate::Plan;
use crate::effective::changes::SettingChange;
use crate::effective::diff::diff;
use crate::effective::{ShowOptions, show};

const PAGE_RULES: &str = "rules:
  - name: web
    listen: \"127.0.0.1:${PORT:-8001}\"
    protocol: http
    backends: [\"127.0.0.1:1\"]
    error_pages: { 503: pages/busy.html }
";

/// A node's directory and its own plan. The file uses the variable `PORT`.
struct TestNode {
    dir: tempfile::TempDir,
    plan: Plan,
}

impl TestNode {
    fn new() -> TestNode {
        let dir = tempfile::tempdir().unwrap();
        let keyring = Keyring::new([1; _], Key::new(KeyId::new(1).unwrap(), [2; _]));
        fs::write(dir.path().join("cluster.keys"), keyring.to_text()).unwrap();
        fs::write(dir.path().join("token"), "node-secret").unwrap();
        let text = "admin: { listen: \"127.0.0.1:${PORT}\", token_file: token }
cluster: { keys_file: cluster.keys, state_dir: state, shared_config: true }";
        let environment = |name: &str| (name == "PORT").then(|| "9901".into());
        let plan =
            crate::load::parse_with_env(text, "lb.yaml", dir.path(), &environment).unwrap().plan;
        TestNode { dir, plan }
    }

    fn files(&self) -> FileDir {
        FileDir::new(&self.dir.path().join("state/files"), 7)
    }

    fn load(&self, bundle: &Bundle) -> Result<Plan, String> {
        let bundle = Bundle::parse(&bundle.encode().unwrap()).unwrap();
        let rules = Arc::new(self.files().extract(bundle, Extraction::Write).unwrap());
        self.plan.with_shared_rules(&rules).map(|(plan, _)| plan).map_err(|e| e.to_string())
    }
}

/// Builds a bundle in a directory that is deleted afterwards.
fn build(text: &str, page: &str, variables: &[(&str, &str)]) -> Result<Bundle, String> {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("pages")).unwrap();
    fs::write(dir.path().join("pages/busy.html"), page).unwrap();
    let environment =
        |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.into());
    let texts = vec![(String::new(), text.to_owned())];
    let built = Bundle::from_texts(
        texts,
        "rules.yaml",
        dir.path(),
        &environment,
        &crate::FileCopies::new(),
    );
    built.map(|(bundle, _)| bundle).map_err(|errors| errors.to_string())
}

#[test]
fn shared_rules_use_the_geoip_database_that_the_node_has_loaded() {
    let rules =
        format!("{PAGE_RULES}    access: {{ deny: a }}\nnetworks: {{ a: {{ asn: 64500 }} }}");
    let (bundle, mut node) = (build(&rules, "busy", &[]).unwrap(), TestNode::new());
    assert!(node.load(&bundle).unwrap_err().contains("`geoip.asn` is not set"));

    tidegate_test_support::geoip::write_examples(node.dir.path());
    let text = "geoip: { asn: asn.mmdb }
cluster: { keys_file: cluster.keys, state_dir: state, shared_config: true }";
    node.plan = crate::parse(text, "lb.yaml", node.dir.path()).unwrap().plan;
    fs::write(node.dir.path().join("asn.mmdb"), "").unwrap();
    assert!(!node.load(&bundle).unwrap().rules[0].access.allows([192, 0, 2, 1].into()));
}

#[test]
fn shared_and_local_webhooks_both_apply_with_their_own_files() {
    let mut node = TestNode::new();
    fs::write(node.dir.path().join("secret"), "YWFh".repeat(8)).unwrap();
    let text = "notify: { url: 'http://127.0.0.1:1/local', secret_file: secret }
cluster: { keys_file: cluster.keys, state_dir: state, shared_config: true }";
    node.plan = crate::parse(text, "lb.yaml", node.dir.path()).unwrap().plan;
    let rules = |file: &str| {
        format!("{PAGE_RULES}notify: [{{ url: 'http://127.0.0.1:1/shared', secret_file: {file} }}]")
    };
    let bundle = build(&rules("pages/busy.html"), &"YmJi".repeat(8), &[]).unwrap();
    let plan = node.load(&bundle).unwrap();
    let webhooks = plan
        .webhooks()
        .map(|webhook| (&*webhook.url.target, webhook.secret.as_ref().unwrap().key[0]));
    assert_eq!(Vec::from_iter(webhooks), [("/shared", b'b'), ("/local", b'a')]);

    let plan = node.load(&build(PAGE_RULES, "busy", &[]).unwrap()).unwrap();
    assert_eq!(plan.webhooks().count(), 1);
    assert_eq!(diff(&node.plan, &plan).global, []);
    let errors = node.load(&unchecked(&rules("secret"))).unwrap_err();
    assert!(errors.contains("notify[0].secret_file"), "{errors}");
}

/// A bundle as an API client could write it, without the checks of the command.
fn unchecked(text: &str) -> Bundle {
    let json = json!({ "version": 1, "name": "rules.yaml", "texts": [["", text]] });
    Bundle::parse(json.to_string().as_bytes()).unwrap()
}

#[test]
fn strict_sni_is_applied_with_its_rule() {
    let dir = tempfile::tempdir().unwrap();
    tidegate_net::tls::testing::write_self_signed(dir.path(), &["a.test"]);
    let text = "rules: [{ listen: \"127.0.0.1:8001\", backends: [\"127.0.0.1:1\"], \
                tls: { cert: cert.pem, key: key.pem, strict_sni: true } }]";
    let texts = vec![(String::new(), text.to_owned())];
    let (bundle, _) = Bundle::from_texts(
        texts,
        "rules.yaml",
        dir.path(),
        &|_: &str| None,
        &crate::FileCopies::new(),
    )
    .unwrap();
    let plan = TestNode::new().load(&bundle).unwrap();
    assert!(plan.rules[0].strict_sni);
}

#[test]
fn node_loads_the_files_and_variables_of_the_bundle() {
    let node = TestNode::new();
    assert!(node.plan.rules.is_empty());
    let plan = node.load(&build(PAGE_RULES, "busy", &[("PORT", "8002")]).unwrap()).unwrap();
    assert_eq!((plan.rules[0].listen[0].port(), plan.node.admin.listen.port()), (8002, 9901));
    let files: Vec<_> = fs::read_dir(node.dir.path().join("state/files")).unwrap().collect();
    let [Ok(page)] = &files[..] else { panic!("{files:?}") };
    assert_eq!(page.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let shown = show(&plan, &ShowOptions::default(), &[]).unwrap().to_yaml();
    assert!(shown.contains(page.path().to_str().unwrap()), "{shown}");
}

#[test]
fn bundle_cannot_read_the_variables_of_the_node() {
    let node = TestNode::new();
    let plan = node.load(&build(PAGE_RULES, "busy", &[]).unwrap()).unwrap();
    assert_eq!(plan.rules[0].listen[0].port(), 8001, "the node's PORT must not apply");
    let text = "rules: [{ name: \"${PATH}\", listen: 8001, backends: [\"127.0.0.1:1\"] }]";
    let errors = node.load(&unchecked(text)).unwrap_err();
    assert!(errors.starts_with("rules.yaml:1:") && errors.contains("PATH"), "{errors}");
}

#[test]
fn bundle_cannot_read_the_files_of_the_node() {
    let node = TestNode::new();
    let own = node.dir.path().join("own.txt");
    fs::write(&own, "private").unwrap();
    for path in [own.to_str().unwrap(), "own.txt", "../../own.txt", "../../../own.txt"] {
        for setting in [
            "error_pages: { 503: FILE }",
            "auth: { basic: FILE }",
            "tls: { mode: terminate, cert: FILE, key: FILE }",
            "backend_tls: { ca: FILE }",
            "backend_tls: { pinned_cert: FILE }",
            "routes: [{ match: { path: /a }, backends: [\"127.0.0.1:2\"], auth: { basic: FILE } }]",
        ] {
            let setting = setting.replace("FILE", path);
            let text = format!(
                "rules: [{{ listen: 8001, protocol: http, backends: [\"127.0.0.1:1\"], {setting} }}]"
            );
            let errors = node.load(&unchecked(&text)).unwrap_err();
            assert!(errors.contains("not-in-bundle/own.txt cannot be read"), "{setting}: {errors}");
        }
    }
}

#[test]
fn file_names_cannot_leave_the_directory() {
    let node = TestNode::new();
    let mut bundle = unchecked("");
    for path in ["../../token", "/", "..", "", &"é/x".repeat(500), &"y".repeat(500)] {
        bundle.files.insert(path.to_owned(), Contents(b"overwritten".to_vec()));
    }
    let rules = node.files().extract(bundle, Extraction::Write).unwrap();
    let dir = node.dir.path().join("state/files");
    assert!(rules.files.values().all(|copy| copy.parent() == Some(&dir) && copy.is_file()));
    node.files().prune(None);
    assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
}

#[test]
fn node_settings_and_conflicting_ports_are_rejected() {
    let node = TestNode::new();
    let text = format!("{PAGE_RULES}access_log: /tmp/elsewhere\nx-anchors: {{}}\n");
    let expected = "rules.yaml:7:1: `access_log` cannot be applied to the cluster";
    for errors in [build(&text, "", &[]).err(), node.load(&unchecked(&text)).err()] {
        let errors = errors.unwrap();
        assert!(errors.starts_with(expected) && errors.lines().count() == 1, "{errors}");
    }
    let errors = node.load(&build(PAGE_RULES, "", &[("PORT", "9090")]).unwrap()).unwrap_err();
    assert!(errors.contains("conflicts with `cluster.sync_addr`"), "{errors}");
    assert!(node.load(&unchecked("rules: []")).unwrap_err().contains("has no rules"));
}

#[test]
fn only_changed_file_contents_change_the_plan() {
    let node = TestNode::new();
    let load = |page| node.load(&build(PAGE_RULES, page, &[]).unwrap()).unwrap();
    let (first, same, changed) = (load("busy"), load("busy"), load("very busy"));
    assert_eq!(first, same);
    let expected = [SettingChange::at("error_pages.503[0]".to_owned())];
    assert_eq!(diff(&first, &changed).rules[&"web".into()], expected);
}

#[test]
fn unreadable_token_file_does_not_block_an_apply() {
    let node = TestNode::new();
    fs::remove_file(node.dir.path().join("token")).unwrap();
    let plan = node.load(&build(PAGE_RULES, "", &[]).unwrap()).unwrap();
    assert_eq!(plan.node.admin.token.as_deref(), Some("node-secret"));
}

#[test]
fn errors_do_not_show_secret_variables() {
    let mut bundle =
        unchecked("rules: [{ listen: \"${API_TOKEN}\", backends: [\"127.0.0.1:1\"] }]");
    bundle.variables.insert("API_TOKEN".to_owned(), "hunter2-4711".to_owned());
    let errors = TestNode::new().load(&bundle).unwrap_err();
    assert!(errors.contains("rules[0].listen") && !errors.contains("hunter2"), "{errors}");
}

#[test]
fn read_only_extraction_does_not_write() {
    let (node, bundle) = (TestNode::new(), build(PAGE_RULES, "busy", &[]).unwrap());
    assert!(node.files().extract(bundle.clone(), Extraction::ReadOnly).is_err());
    assert!(!node.dir.path().join("state").exists());
    let written = node.files().extract(bundle.clone(), Extraction::Write).unwrap();
    assert_eq!(node.files().extract(bundle, Extraction::ReadOnly).unwrap(), written);
}

#[test]
fn directory_with_bom_and_crlf_files_is_bundled() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        fs::write(dir.path().join(name), format!("\u{feff}{}", text.replace('\n', "\r\n")))
            .unwrap();
    };
    write(
        "a.yaml",
        "trusted_proxies: [10.0.0.0/8]\nrules:\n  - { listen: 8001, backends: [\"127.0.0.1:1\"] }\n",
    );
    write(
        "b.yaml",
        "rules:\n  - listen: 8002\n    protocol: http\n    backends: [\"127.0.0.1:1\"]\n    auth: { basic: users }\n",
    );
    write("users", "alice:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n");
    let (bundle, _) = Bundle::build(dir.path()).unwrap();
    drop(dir);
    let plan = TestNode::new().load(&bundle).unwrap();
    assert_eq!((plan.rules.len(), plan.rules.trusted_proxies.iter().count()), (2, 1));
}

#[test]
fn malformed_and_oversized_bundles_are_rejected() {
    let parse = |json: serde_json::Value| Bundle::parse(json.to_string().as_bytes()).err();
    assert_eq!(parse(json!({ "version": 2 })), Some(BundleError::UnknownVersion(2)));
    let not_base64 = json!({ "version": 1, "name": "", "texts": [], "files": { "a": "!" } });
    assert!(matches!(parse(not_base64), Some(BundleError::Malformed(..))));
    assert_eq!(
        Bundle::parse(&vec![b' '; MAX_PAYLOAD_BYTES + 1]).err(),
        Some(BundleError::TooLarge)
    );
    let mut bundle = unchecked("");
    bundle.files.extend((0..=MAX_FILES).map(|n| (n.to_string(), Contents(Vec::new()))));
    assert_eq!(bundle.encode().err(), Some(BundleError::TooManyFiles));
}

#[test]
fn shared_config_requires_keys_and_state_and_makes_rules_optional() {
    let errors = |text| crate::parse(text, "lb.yaml", Path::new("")).unwrap_err().to_string();
    let missing = errors("cluster: { shared_config: true }");
    assert!(missing.contains("requires cluster keys") && missing.contains("requires `state_dir`"));
    assert!(!missing.contains("rules"), "{missing}");
    for text in
        ["cluster: { shared_config: false }", "cluster: { shared_config: true, enabled: false }"]
    {
        assert!(errors(text).contains("rules: is missing"), "{text}");
    }
}

#[test]
fn acme_rules_carry_their_ca_and_use_the_state_dir_of_the_node() {
    let rules = "rules: [{ listen: 443, backends: [\"b:1\"], tls: { acme: { domains: [a.test], \
                 directory: \"https://127.0.0.1:14000/dir\", ca: pages/busy.html } } }]";
    let ca = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert;
    let node = TestNode::new();
    let plan = node.load(&build(rules, &ca.pem(), &[]).unwrap()).unwrap();
    let roots = plan.acme.names["a.test"].ca.as_ref().unwrap();
    assert_eq!(roots.der().collect::<Vec<_>>(), [&ca.der()[..]]);
    assert_eq!(plan.state_dir, Some(node.dir.path().join("state")));
    assert!(plan.without_rules().acme.names.is_empty());

    let error = build(&format!("{rules}\nstate_dir: a"), &ca.pem(), &[]).err().unwrap();
    assert!(error.contains("`state_dir` cannot be applied to the cluster"), "{error}");
}

#[test]
fn rules_can_name_a_dns_hook_but_not_declare_one() {
    let rules = "rules: [{ listen: 443, backends: [\"b:1\"], tls: { acme: { domains: [a.test], \
                 directory: \"https://127.0.0.1:14000/dir\", dns: { hook: api } } } }]";
    let error = TestNode::new().load(&build(rules, "", &[]).unwrap()).err().unwrap();
    assert!(error.contains("is not declared in `dns_hooks`"), "{error}");
    let error = build(&format!("{rules}\ndns_hooks: {{ api: /bin/true }}"), "", &[]).err().unwrap();
    assert!(error.contains("`dns_hooks` cannot be applied to the cluster"), "{error}");
}

#[test]
fn rules_can_name_a_service_but_not_its_api() {
    let rules = "rules: [{ listen: 80, backends: [{ consul: web }] }]";
    let error = TestNode::new().load(&build(rules, "", &[]).unwrap()).err().unwrap();
    assert!(error.contains("requires `discovery.consul`"), "{error}");
    let bundle = unchecked(&format!("{rules}\ndiscovery: {{ consul: {{}} }}"));
    let error = TestNode::new().load(&bundle).err().unwrap();
    assert!(error.contains("`discovery` cannot be applied to the cluster"), "{error}");
}

#[test]
fn cluster_cache_is_checked_against_the_settings_of_each_node() {
    let rules = format!("{PAGE_RULES}    cache: {{ scope: cluster }}\n");
    let bundle = build(&rules, "busy", &[]).unwrap();
    let error = TestNode::new().load(&bundle).err().unwrap();
    assert!(error.contains("cache_addr"), "{error}");
}

#[test]
fn network_file_travels_with_the_bundle() {
    let text = format!(
        "networks: {{ cdn: {{ file: pages/busy.html }} }}\ntrusted_proxies: cdn\n{PAGE_RULES}"
    );
    let plan = TestNode::new().load(&build(&text, "192.0.2.0/24", &[]).unwrap()).unwrap();
    assert!(plan.rules.trusted_proxies.contains([192, 0, 2, 7].into()));
}

#[test]
fn shared_rules_can_log_only_to_the_log_directory() {
    let node = TestNode::new();
    let load = |path: &str| {
        node.load(&unchecked(&format!(
            "rules: [{{ listen: '127.0.0.1:8001', protocol: http, \
             routes: [{{ respond: 200, access_log: '{path}' }}] }}]"
        )))
    };
    assert_eq!(load("/var/log/tidegate/shop.log").unwrap().rules.route_logs().len(), 1);
    for path in ["token", "shop.log", "/var/log/tidegate/../shop.log", "/var/log/tidegate/shop"] {
        assert!(load(path).unwrap_err().contains("log directory"), "{path}");
    }
}

#[test]
fn log_of_a_shared_route_is_shown_as_written() {
    let node = TestNode::new();
    for output in ["/var/log/tidegate/shop.log", "stderr", "off"] {
        let bundle = unchecked(&format!(
            "rules: [{{ listen: '127.0.0.1:8001', protocol: http, \
             routes: [{{ respond: 200, access_log: '{output}' }}] }}]"
        ));
        let plan = node.load(&bundle).unwrap();
        let shown = show(&plan, &ShowOptions::default(), &[]).unwrap().to_yaml();
        assert!(shown.contains(output) && !shown.contains("not-in-bundle"), "{shown}");
    }
}

#[test]
fn export_builds_the_same_bundle_without_the_original_files_and_variables() {
    let outside = tempfile::tempdir().unwrap();
    let page = outside.path().join("gone.html");
    fs::write(&page, "gone").unwrap();
    let pages = format!("404: {}, 502: pages/../pages/busy.html, 503: ./", page.display());
    let text = PAGE_RULES.replace("503: ", &pages).replace("PORT", "EXPORTED_PORT");
    let bundle = build(&text, "busy", &[("EXPORTED_PORT", "8002")]).unwrap();
    fs::remove_file(&page).unwrap();
    let dir = tempfile::tempdir().unwrap();
    for (path, contents) in bundle.export() {
        assert!(path.is_relative() && !path.to_str().unwrap().contains(".."), "{path:?}");
        fs::create_dir_all(dir.path().join(&path).parent().unwrap()).unwrap();
        fs::write(dir.path().join(path), contents).unwrap();
    }
    for path in [dir.path(), &dir.path().join("rules.yaml")] {
        assert!(Bundle::build(path).unwrap().0 == bundle, "{path:?}");
    }
    for (original, is_outdated) in [("gone", false), ("gone for good", true)] {
        fs::write(&page, original).unwrap();
        let (_, warnings) = Bundle::build(dir.path()).unwrap();
        let warns = warnings.iter().any(|warning| warning.hint.contains(EXPORT_MANIFEST));
        assert_eq!(warns, is_outdated, "{warnings:?}");
    }
}
