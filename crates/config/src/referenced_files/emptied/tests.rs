use std::fs;

use tidegate_base::auth::api_keys::{KeyHash, edit};
use tidegate_base::common::time;

use super::*;
use crate::{FileWatcher, Refresh, WriteEvents};

const DENY: &str = "access: { deny: [listed] }";
const NETWORK: &str = "192.0.2.1\n";
const USER: &str = "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n";
const OVERRIDES: &str =
    "rate_limit: { key: 'header:k', limit: 9, window: 1m, overrides_file: list }";
const API_KEYS: &str = "auth: { api_keys: { file: list } }";

/// A running plan whose rule reads the file `list`.
struct Fixture {
    dir: tempfile::TempDir,
    running: Plan,
    writes: WriteMonitor,
}

impl Fixture {
    fn new(settings: &str, entries: &str) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("list"), entries).unwrap();
        let (running, writes) = (load(dir.path(), settings), WriteMonitor::default());
        let mut watcher = FileWatcher::default();
        running.watch_files(None, &mut watcher);
        writes.start(WriteEvents::open());
        writes.watch([&watcher]);
        Fixture { dir, running, writes }
    }

    fn list(&self) -> PathBuf {
        self.dir.path().join("list")
    }

    /// Refreshes the files once the list is complete. A child that another test has forked can keep a
    /// closed file open for a moment.
    fn refresh(&self) -> Refresh {
        let deadline = time::now() + std::time::Duration::from_secs(30);
        let files = || crate::FileFingerprints::of([self.list()]);
        while !self.writes.incomplete(time::now(), &files()).is_empty() {
            assert!(time::now() < deadline, "the list is still awaited");
        }
        self.running.refresh_complete_files(&self.writes)
    }
}

fn load(dir: &Path, settings: &str) -> Plan {
    let networks = if settings.contains("listed") { "{ listed: { file: list } }" } else { "{}" };
    let text = format!(
        "networks: {networks}\nrules: [{{ listen: 80, protocol: http, backends: ['b:1'], {settings} }}]"
    );
    crate::parse(&text, "lb.yaml", dir).unwrap_or_else(|errors| panic!("{errors}")).plan
}

fn keys() -> String {
    format!("user,sha256\nacme,{}\n", KeyHash::of(b"a"))
}

fn descriptions(plan: &Plan) -> Vec<String> {
    plan.describe_files().into_values().collect()
}

#[test]
fn list_that_is_emptied_in_place_keeps_its_entries_until_a_reload_is_requested() {
    for (settings, entries, remainder, expires) in [
        (DENY, NETWORK, "", false),
        (DENY, NETWORK, "# Downloaded today\n\n", false),
        ("routes: [{ match: { client: listed }, respond: 403 }]", NETWORK, "", false),
        (OVERRIDES, "acme 0\n", "", false),
        ("auth: { basic: list }", USER, "\n", true),
        (API_KEYS, &keys(), "", true),
        (API_KEYS, &keys(), "user,sha256\n", true),
    ] {
        let mut fixture = Fixture::new(settings, entries);
        let expected = descriptions(&fixture.running);
        fs::write(fixture.list(), remainder).unwrap();
        let Refresh { plan, errors, .. } = fixture.refresh();
        assert_eq!(descriptions(&plan), expected, "{settings}");
        assert_eq!(plan.has_expiring_credentials(), expires, "{settings}");
        assert_eq!(plan.digest, fixture.running.digest, "{settings}");
        assert!(errors[0].error.to_string().contains("list was emptied in place"), "{settings}");

        fixture.running = plan;
        assert_eq!(fixture.refresh().changed, [], "{settings}");
        let mut edited = load(fixture.dir.path(), settings);
        assert_eq!(edited.keep_emptied_lists(&fixture.running, &fixture.writes), Ok(errors));
        assert!(edited == fixture.running, "{settings}");

        fixture.writes.accept_all();
        assert!(descriptions(&fixture.refresh().plan)[0].starts_with("0 "), "{settings}");
    }
}

#[test]
fn deleted_and_recreated_list_is_kept_but_a_renamed_one_is_loaded() {
    let fixture = Fixture::new(DENY, NETWORK);
    fs::remove_file(fixture.list()).unwrap();
    fs::write(fixture.list(), "").unwrap();
    assert_eq!(descriptions(&fixture.refresh().plan), ["1 network"]);

    let writer = fs::File::create(fixture.dir.path().join("new")).unwrap();
    fs::rename(fixture.dir.path().join("new"), fixture.list()).unwrap();
    drop(writer);
    assert_eq!(descriptions(&fixture.refresh().plan), ["0 networks"]);
}

#[test]
fn revocation_of_the_last_entry_takes_effect() {
    let revoked = edit::revoke(&keys(), Some("acme"), None, 1).unwrap().0;
    for (settings, entries, remainder) in [
        ("access: { allow: [listed] }", NETWORK, ""),
        ("rate_limit: { requests_per_second: 9, exempt: [listed] }", NETWORK, ""),
        ("auth: { basic: list }", USER, &USER.replace(':', ":!")),
        (API_KEYS, &keys(), &revoked),
    ] {
        let fixture = Fixture::new(settings, entries);
        fs::write(fixture.list(), remainder).unwrap();
        let Refresh { plan, errors, .. } = fixture.refresh();
        assert!(descriptions(&plan)[0].starts_with("0 ") && errors.is_empty(), "{settings}");
    }
}

#[test]
fn edit_of_a_limit_is_rejected_if_the_previous_overrides_do_not_fit() {
    let fixture = Fixture::new(OVERRIDES, "acme 0\n");
    fs::write(fixture.list(), "").unwrap();
    fixture.refresh();
    let keep = |settings: String| {
        load(fixture.dir.path(), &settings).keep_emptied_lists(&fixture.running, &fixture.writes)
    };
    assert!(keep(OVERRIDES.replace('9', "10")).is_ok());
    assert!(keep(OVERRIDES.replace("1m", "1h")).unwrap_err().contains("tidegate reload"));
}

#[test]
fn restart_keeps_a_list_that_is_emptied_in_place_but_loads_a_renamed_one() {
    for (settings, entries) in [(DENY, NETWORK), (OVERRIDES, "acme 0\n")] {
        let fixture = Fixture::new(settings, entries);
        let saved = fixture.running.lists_to_save(Vec::new());
        fs::write(fixture.list(), "").unwrap();
        let saved = fixture.running.lists_to_save(saved);

        let (mut plan, writes) = (load(fixture.dir.path(), settings), WriteMonitor::default());
        let errors = plan.restore_emptied_lists(|| saved, &writes).unwrap();
        assert!(plan == fixture.running, "{settings}");
        let refresh = plan.refresh_complete_files(&writes);
        assert_eq!((errors.len(), refresh.changed, &refresh.errors), (1, vec![], &errors));

        fs::write(fixture.list(), entries).unwrap();
        let saved = plan.lists_to_save(Vec::new());
        fs::write(fixture.dir.path().join("new"), "").unwrap();
        fs::rename(fixture.dir.path().join("new"), fixture.list()).unwrap();
        let mut plan = load(fixture.dir.path(), settings);
        assert_eq!(plan.restore_emptied_lists(|| saved, &writes), Ok(Vec::new()), "{settings}");
        assert!(descriptions(&plan)[0].starts_with("0 "), "{settings}");
    }
}

#[test]
fn restart_restores_no_list_that_only_grants_access_and_no_overrides_that_do_not_fit() {
    let restart = |before: &str, entries: &str, after: &str| {
        let fixture = Fixture::new(before, entries);
        let saved = fixture.running.lists_to_save(Vec::new());
        fs::write(fixture.list(), "").unwrap();
        load(fixture.dir.path(), after).restore_emptied_lists(|| saved, &fixture.writes)
    };
    let allow = "access: { allow: [listed] }";
    assert_eq!(restart(allow, NETWORK, allow), Ok(Vec::new()));
    let by_client = OVERRIDES.replace("header:k", "client");
    assert!(restart(OVERRIDES, "acme 0\n", &by_client).unwrap_err().contains("do not fit"));
}
