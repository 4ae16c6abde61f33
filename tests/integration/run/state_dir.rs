//! The default state directory, and damaged files in it.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use super::*;

const QUOTA: &str = "rate_limit: { limit: 3, window: 300d }";
const BANNED: &str = "203.0.113.7";

/// A configuration, and the ports of the node that runs it. The ports are variables in the text, so
/// several nodes can share one file.
struct Instance {
    config: PathBuf,
    listen: u16,
    admin: u16,
    state_variable: Option<PathBuf>,
    temp_dir: Option<PathBuf>,
    home: Option<PathBuf>,
    working_dir: Option<PathBuf>,
}

impl Instance {
    fn new(config: PathBuf) -> Instance {
        Instance {
            config,
            listen: free_port(),
            admin: free_port(),
            state_variable: None,
            temp_dir: None,
            home: None,
            working_dir: None,
        }
    }

    /// An instance for which `dir` has the directories `home` and `tmp`, and is itself not temporary.
    fn with_home(dir: &Path, config: PathBuf) -> Instance {
        let [home, temp_dir] = ["home", "tmp"].map(|name| Some(dir.join(name)));
        home.iter().chain(&temp_dir).for_each(|dir| fs::create_dir_all(dir).unwrap());
        Instance { temp_dir, home, ..Instance::new(config) }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.env("LISTEN", self.listen.to_string()).env("ADMIN", self.admin.to_string());
        command.env("TIDEGATE_ADMIN", format!("127.0.0.1:{}", self.admin));
        command.envs(self.temp_dir.iter().map(|dir| ("TMPDIR", dir)));
        command.env_remove("XDG_STATE_HOME").env_remove("HOME");
        command.envs(self.home.iter().map(|dir| ("HOME", dir)));
        if let Some(dir) = &self.working_dir {
            command.current_dir(dir).env("PWD", dir);
        }
        match &self.state_variable {
            Some(dir) => command.env("STATE_DIRECTORY", dir),
            None => command.env_remove("STATE_DIRECTORY"),
        };
        command
    }

    /// Runs a command, in which `FILE` stands for the configuration. Returns all of its output.
    fn cli(&self, line: &str) -> String {
        let line = line.replace("FILE", self.config.to_str().unwrap());
        let output = self.command().args(line.split(' ')).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn start(&self) -> Node {
        self.start_with(&[])
    }

    fn start_with(&self, options: &[&str]) -> Node {
        let node = Node(self.command().arg("run").arg(&self.config).args(options).spawn().unwrap());
        let is_ready = || self.command().arg("health").output().unwrap().status.success();
        assert!(becomes_true(TIMEOUT, is_ready), "the node did not start");
        node
    }

    /// Starts a node that must fail, and returns its output.
    fn fail_to_start(&self) -> String {
        let mut command = self.command();
        command.arg("run").arg(&self.config).stderr(Stdio::piped());
        let mut node = Node(command.spawn().unwrap());
        assert!(!node.wait_for_exit(TIMEOUT).expect("the node started").success());
        std::io::read_to_string(node.0.stderr.take().unwrap()).unwrap()
    }

    /// How many of five requests the node admits.
    fn admitted(&self) -> usize {
        let address = format!("127.0.0.1:{}", self.listen);
        (0..5).filter(|_| fetch_last_line(&address) == "ok").count()
    }

    /// Uses up the quota and bans a client, and then stops the node.
    fn use_and_stop(&self, node: Node) {
        assert_eq!(self.admitted(), 3);
        assert!(self.cli(&format!("ban {BANNED}")).contains("is banned"));
        stop(node);
    }

    /// Whether the quota is used up, and whether the client is banned.
    fn remembered(&self) -> (bool, bool) {
        (self.admitted() == 0, self.cli("bans").contains(BANNED))
    }
}

#[test]
fn quota_and_ban_persist_across_deployments() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, current) = (temp.path(), temp.path().join("current"));
    let instance = Instance {
        working_dir: Some(current.clone()),
        ..Instance::with_home(dir, "lb.yaml".into())
    };
    let state = in_home(dir, "current/lb.state");
    deploy(dir, "1");
    assert!(instance.cli("config show FILE").contains(state.to_str().unwrap()));
    instance.use_and_stop(instance.start());

    deploy(dir, "2");
    fs::remove_dir_all(dir.join("1")).unwrap();
    let node = instance.start();
    assert_eq!(instance.remembered(), (true, true));
    assert_eq!(fs::read_dir(&current).unwrap().count(), 1);

    // `$PWD` no longer leads to the node's working directory.
    deploy(dir, "3");
    assert!(reload(instance.admin).status.success());
    assert!(!instance.cli("status").to_lowercase().contains("restart"));
    let output = instance.cli("upgrade");
    // The new process is not a child of the test.
    let status: serde_json::Value = serde_json::from_str(&instance.cli("status --json")).unwrap();
    Command::new("kill").args(["-KILL", &status["pid"].to_string()]).status().unwrap();
    assert!(status["pid"] != node.0.id() && !in_home(dir, "2").exists(), "{output}");
}

#[test]
fn existing_directory_beside_the_configuration_is_used_and_its_loss_is_reported() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let instance = Instance::with_home(dir, dir.join("current/lb.yaml"));
    deploy(dir, "1");
    // Without a home, the node behaves like 0.8.0.
    let homeless = Instance { home: None, ..Instance::with_home(dir, instance.config.clone()) };
    homeless.use_and_stop(homeless.start());
    let node = instance.start();
    assert_eq!(instance.remembered(), (true, true));
    assert_eq!(fs::read_dir(dir.join("home")).unwrap().count(), 0);
    stop(node);

    end_trial_period(&dir.join("tmp"));
    deploy(dir, "2");
    let _node = instance.start();
    let notice = in_home(dir, "current/lb.state/previous-state-lost");
    assert!(instance.cli("status").contains(notice.to_str().unwrap()));
}

#[test]
fn temporary_configuration_or_unusable_home_keeps_the_state_beside_the_configuration() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    fs::create_dir(dir.join("blocked")).unwrap();
    // Root can write to a read-only directory, but not below a file.
    fs::write(dir.join("blocked/.local"), "").unwrap();
    for (config, home) in
        [("tmp/lb.yaml", "home"), ("site/lb.yaml", "missing"), ("site/lb.yaml", "blocked")]
    {
        let instance =
            Instance { home: Some(dir.join(home)), ..Instance::with_home(dir, dir.join(config)) };
        write(&instance.config, QUOTA, "");
        let (shown, state) = (instance.cli("config show FILE"), dir.join(config));
        let expected = format!("state_dir: {}", state.with_extension("state").display());
        assert!(shown.contains(&expected), "{home}: {shown}");
    }
}

#[test]
fn configured_directory_is_excluded_from_git_even_after_it_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (instance, state) = (Instance::new(dir.path().join("lb.yaml")), dir.path().join("state"));
    write(&instance.config, QUOTA, "state_dir: state");
    let _node = instance.start();
    let is_excluded = || fs::read(state.join(".gitignore")).is_ok_and(|text| text == b"*\n");
    assert!(is_excluded());
    fs::rename(&state, dir.path().join("deleted")).unwrap();
    assert!(becomes_true(TIMEOUT, is_excluded));
}

#[test]
fn quota_and_ban_persist_beside_a_file_or_a_directory() {
    for (config, file, state) in
        [("lb.yaml", "lb.yaml", "lb.state"), ("conf.d", "conf.d/web.yaml", "conf.d.state")]
    {
        let dir = tempfile::tempdir().unwrap();
        let (instance, state) = (Instance::new(dir.path().join(config)), dir.path().join(state));
        write(&dir.path().join(file), QUOTA, "");
        assert!(instance.cli("check FILE").contains("0 warnings"));
        assert!(instance.cli("config show FILE").contains(state.to_str().unwrap()));
        instance.cli("doctor FILE");
        assert!(!state.exists(), "an offline command has created the directory");

        instance.use_and_stop(instance.start());
        let _node = instance.start();
        assert_eq!(instance.remembered(), (true, true), "{config}");
        assert!(reload(instance.admin).status.success());
        assert!(!instance.cli("status").to_lowercase().contains("restart"));

        assert_eq!(fs::read_to_string(state.join(".gitignore")).unwrap(), "*\n");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&state), 0o700);
        for name in ["state.json", "usage.bin"] {
            assert_eq!(mode(&state.join(name)), 0o600, "{name}");
        }
    }
}

#[test]
fn deployment_that_removes_the_directory_is_reported_until_the_notice_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (current, temp_dir) = (dir.path().join("current"), dir.path().join("tmp"));
    fs::create_dir(&temp_dir).unwrap();
    let instance =
        Instance { temp_dir: Some(temp_dir.clone()), ..Instance::new(current.join("lb.yaml")) };
    let is_reported = || instance.cli("status").contains("lb.state/previous-state-lost");
    // On the first day, a user may delete a trial and start again.
    for release in ["trial", "1"] {
        deploy(dir.path(), release);
        stop(instance.start());
    }
    end_trial_period(&temp_dir);
    let node = instance.start();
    assert!(!is_reported());
    stop(node);

    deploy(dir.path(), "2");
    stop(instance.start());
    let _node = instance.start();
    assert!(is_reported());
    fs::remove_file(current.join("lb.state/previous-state-lost")).unwrap();
    assert!(becomes_true(TIMEOUT, || !is_reported()));
}

#[test]
fn temporary_or_stateless_configuration_leaves_no_file_outside_its_directory() {
    for (config, rule_keys) in [("tmp/demo/lb.yaml", QUOTA), ("demo/lb.yaml", "")] {
        let dir = tempfile::tempdir().unwrap();
        let (config, temp_dir) = (dir.path().join(config), dir.path().join("tmp"));
        fs::create_dir_all(temp_dir.join("demo")).unwrap();
        let instance = Instance { temp_dir: Some(temp_dir.clone()), ..Instance::new(config) };
        write(&instance.config, rule_keys, "");
        stop(instance.start());
        assert_eq!(fs::read_dir(temp_dir).unwrap().count(), 1, "{rule_keys}");
    }
}

#[test]
fn setting_takes_precedence_over_the_variable() {
    for (setting, expected) in
        [("", Some("service")), ("state_dir: own", Some("own")), ("state_dir: none", None)]
    {
        let dir = tempfile::tempdir().unwrap();
        let mut instance = Instance::new(dir.path().join("lb.yaml"));
        instance.state_variable = Some(dir.path().join("service"));
        write(&instance.config, QUOTA, setting);
        instance.use_and_stop(instance.start());
        let _node = instance.start();
        assert_eq!(instance.remembered(), (expected.is_some(), expected.is_some()), "{setting}");
        let names = ["lb.state", "service", "own", "none"].into_iter();
        let created: Vec<_> = names.filter(|name| dir.path().join(name).exists()).collect();
        assert_eq!(created, Vec::from_iter(expected));
    }
}

#[test]
fn last_good_configuration_uses_the_same_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (instance, last_good) =
        (Instance::new(dir.path().join("lb.yaml")), dir.path().join("good"));
    let options = ["--last-good", last_good.to_str().unwrap()];
    write(&instance.config, QUOTA, "");
    let node = instance.start_with(&options);
    assert!(becomes_true(TIMEOUT, || last_good.join("last-good.json").exists()));
    instance.use_and_stop(node);
    fs::remove_file(&instance.config).unwrap();
    let _node = instance.start_with(&options);
    assert_eq!(instance.remembered(), (true, true));
}

#[test]
fn unusable_directory_rejects_only_state_that_must_be_saved() {
    let dir = tempfile::tempdir().unwrap();
    let instance = Instance::new(dir.path().join("lb.yaml"));
    // Root can write to a read-only directory, but not below a file.
    fs::write(dir.path().join("lb.state"), "").unwrap();
    for (keys, state) in [
        ("rate_limit: { limit: 3, window: 1h }", "the usage of a quota"),
        ("backends: ['127.0.0.1:1', '127.0.0.1:2'], balance: active_standby", "active backend"),
    ] {
        write(&instance.config, keys, "");
        let output = instance.fail_to_start();
        for expected in [state, "lb.state cannot be created", "`state_dir: none`"] {
            assert!(output.contains(expected), "{output}");
        }
    }

    write(&instance.config, "rate_limit: { limit: 3, window: 59m }", "");
    let _node = instance.start();
    write(&instance.config, "rate_limit: { limit: 4, window: 59m }", "");
    assert!(reload(instance.admin).status.success());
    assert!(!instance.cli("status").to_lowercase().contains("restart"));
    write(&instance.config, QUOTA, "");
    let output = instance.cli("reload");
    assert!(output.contains("cannot save the usage of a quota"), "{output}");
}

#[test]
fn only_one_of_several_nodes_with_the_same_file_gets_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let instances = [(); 3].map(|()| Instance::new(dir.path().join("lb.yaml")));
    write(&instances[0].config, "", "");
    let _nodes = std::thread::scope(|scope| {
        let starts = instances.each_ref().map(|instance| scope.spawn(|| instance.start()));
        starts.map(|start| start.join().unwrap())
    });
    let saves_bans = |instance: &&Instance| !instance.cli("ban 192.0.2.1").contains("restart");
    assert_eq!(instances.iter().filter(saves_bans).count(), 1);

    write(&instances[0].config, QUOTA, "");
    let output = Instance::new(dir.path().join("lb.yaml")).fail_to_start();
    assert!(output.contains("lb.state is used by another running node"), "{output}");
}

#[test]
fn damaged_files_are_kept_and_reported_until_they_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (instance, state) =
        (Instance::new(dir.path().join("lb.yaml")), dir.path().join("lb.state"));
    write(&instance.config, QUOTA, "");
    instance.use_and_stop(instance.start());
    let names = ["state.json", "state.json.recent", "usage.bin"];
    names.iter().for_each(|name| fs::write(state.join(name), "{ garbage").unwrap());

    stop(instance.start());
    let _node = instance.start();
    for command in ["status", "doctor FILE"] {
        let output = instance.cli(command);
        for name in names {
            assert!(output.contains(&format!("/{name}.damaged-")), "{command}: {output}");
        }
    }
    // The dashboard and the webhooks use this verdict.
    let mut stream = TcpStream::connect(("127.0.0.1", instance.admin)).unwrap();
    stream.write_all(b"GET /api/v1/overview HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    let overview: serde_json::Value =
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_eq!(overview["verdict"]["level"], "bad", "{overview}");

    for entry in fs::read_dir(&state).unwrap() {
        let path = entry.unwrap().path();
        if path.to_string_lossy().contains(".damaged-") {
            assert_eq!(fs::read_to_string(&path).unwrap(), "{ garbage");
            fs::remove_file(path).unwrap();
        }
    }
    assert!(becomes_true(TIMEOUT, || !instance.cli("status").contains("damaged")));
}

#[test]
fn member_that_was_offline_for_a_week_reports_its_ban_and_keeps_its_active_backend() {
    let dir = tempfile::tempdir().unwrap();
    let (instance, state) =
        (Instance::new(dir.path().join("lb.yaml")), dir.path().join("lb.state"));
    write(&instance.config, QUOTA, "cluster: { bind_addr: '127.0.0.1:0', insecure: true }");
    instance.use_and_stop(instance.start());
    let file = state.join("state.json");
    let mut saved: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    let saved_ms = saved["saved_ms"].as_u64().unwrap() - 8 * 24 * 3_600_000;
    saved["saved_ms"] = saved_ms.into();
    saved["peers"] = serde_json::json!([{ "address": "127.0.0.1:1", "seen_ms": saved_ms }]);
    saved["acts"]["backends"] = serde_json::json!([{
        "rule": "db",
        "backend": "active.invalid:1",
        "change": { "remove": { "mark": 0 } },
        "stamp": saved["acts"]["bans"][0]["stamp"],
    }]);
    fs::write(&file, saved.to_string()).unwrap();
    let kept = tidegate_cluster::state::StateDir::peek(&state).unwrap().overrides;
    assert!(matches!(kept[..], [tidegate_cluster::overrides::OverrideRow::Backend(_)]), "{kept:?}");

    stop(instance.start());
    let node = instance.start();
    assert!(!instance.cli("bans").contains(BANNED));
    let status = instance.cli("status");
    assert!(status.contains("lb.state/expired-overrides.json"), "{status}");

    // These are the steps in docs/reference/backups.md.
    stop(node);
    fs::rename(state.join("expired-overrides.json"), state.join("state.json.recent")).unwrap();
    let _node = instance.start();
    assert!(instance.cli("bans").contains(BANNED));
    assert!(!instance.cli("status").contains("expired-overrides"));
}

/// Writes a configuration with one rule that has the further `rule_keys`.
fn write(file: &Path, rule_keys: &str, top_level: &str) {
    let text = format!(
        "admin: {{ listen: '127.0.0.1:${{ADMIN}}' }}
rules:
  - {{ name: web, listen: '127.0.0.1:${{LISTEN}}', protocol: http,
      routes: [{{ match: {{ path: / }}, respond: {{ status: 200, body: ok }} }}], {rule_keys} }}
{top_level}"
    );
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

/// Writes the directory `release` in `dir`, and points the link `current` at it.
fn deploy(dir: &Path, release: &str) {
    write(&dir.join(release).join("lb.yaml"), QUOTA, "");
    let _ = fs::remove_file(dir.join("current"));
    std::os::unix::fs::symlink(release, dir.join("current")).unwrap();
}

/// The counterpart of `path`, which is relative to `dir`, for [`Instance::with_home`].
fn in_home(dir: &Path, path: &str) -> PathBuf {
    dir.join("home/.local/state/tidegate").join(dir.strip_prefix("/").unwrap()).join(path)
}

/// Backdates the marker of the first use of a state directory.
fn end_trial_period(temp_dir: &Path) {
    let marker = fs::read_dir(temp_dir).unwrap().next().unwrap().unwrap().path();
    fs::File::open(marker).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
}

fn stop(mut node: Node) {
    node.send_signal("-TERM");
    assert!(node.wait_for_exit(TIMEOUT).expect("the node did not exit").success());
}

#[test]
fn init_keeps_the_state_out_of_the_tree_unless_it_is_already_there_or_in_a_container() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    fs::create_dir_all(dir.join("used/state")).unwrap();
    for options in ["--cluster --shared-config", "--domain example.com"] {
        for (site, state_variable, expected) in [
            ("new", None, in_home(dir, "new/lb.state")),
            ("used", None, dir.join("used/state")),
            ("container", Some(dir.join("volume")), dir.join("container/state")),
        ] {
            fs::create_dir_all(dir.join(site)).unwrap();
            let config = dir.join(site).join("lb.yaml");
            let instance = Instance { state_variable, ..Instance::with_home(dir, config) };
            let output = instance.cli(&format!("init FILE --force {options}"));
            let shown = instance.cli("config show FILE").replace("/./", "/");
            assert!(
                shown.contains(expected.to_str().unwrap()),
                "{site} {options}: {output}{shown}"
            );
        }
    }
}

#[test]
fn first_start_after_a_release_without_saved_prefixes_compares_users_with_the_last_good_copy() {
    let dir = tempfile::tempdir().unwrap();
    let instance = Instance::new(dir.path().join("lb.yaml"));
    fs::write(dir.path().join("secret"), "0123456789abcdef".repeat(2)).unwrap();
    let configure = |issuers: &[&str]| {
        let issuer = |name| format!("{{ issuer: {name}, audience: api, secret_file: secret }}");
        let issuers = Vec::from_iter(issuers.iter().map(issuer)).join(", ");
        write(&instance.config, &format!("auth: {{ jwt: [{issuers}] }}"), "state_dir: state");
    };
    let last_good = dir.path().join("last-good");
    let options = ["--last-good", last_good.to_str().unwrap()];
    configure(&["a"]);
    stop(instance.start_with(&options));
    fs::remove_file(dir.path().join("state/last-rules.json")).unwrap();
    configure(&["a", "b"]);
    let _node = instance.start_with(&options);
    assert!(becomes_true(TIMEOUT, || instance.cli("status").contains("would rename the users")));
}
