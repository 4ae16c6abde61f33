use std::os::unix::fs::MetadataExt as _;

use super::*;
use crate::cli::keys;

fn options(dir: &Path) -> InitOptions {
    InitOptions {
        file: dir.join("lb.yaml"),
        listen: ([127, 0, 0, 1], 8080).into(),
        backends: Vec::new(),
        http: false,
        cluster: false,
        join: Vec::new(),
        node_name: None,
        keys: None,
        force: false,
    }
}

fn endpoints(all: &[&str]) -> Vec<Endpoint> {
    all.iter().map(|one| one.parse().unwrap()).collect()
}

/// Every combination of the options that affect the file's structure.
fn all_kinds(dir: &Path) -> Vec<InitOptions> {
    let mut kinds = Vec::new();
    let all_backends: [&[&str]; 2] = [&[], &["10.0.1.1:80", "app.internal:80", "[fd00::1]:80"]];
    let all_joins: [Option<&[&str]>; 4] =
        [None, Some(&[]), Some(&["10.0.0.1:9090"]), Some(&["[fd00::1]:9090"])];
    for backends in all_backends {
        for http in [false, true] {
            for join in all_joins {
                kinds.push(InitOptions {
                    backends: endpoints(backends),
                    http,
                    cluster: join.is_some(),
                    join: endpoints(join.unwrap_or_default()),
                    force: true,
                    ..options(dir)
                });
            }
        }
    }
    kinds
}

#[test]
fn every_generated_file_and_commented_setting_is_valid() {
    let dir = tempfile::tempdir().unwrap();
    for options in all_kinds(dir.path()) {
        let output = init(&options).unwrap();
        assert!(output.starts_with(&format!("wrote {}\n", options.file.display())), "{output}");
        let joins = !options.join.is_empty();
        assert_eq!(output.contains("rules are not copied"), joins, "{output}");
        assert_eq!(
            output.contains("placeholder"),
            joins && options.backends.is_empty(),
            "{output}"
        );
        let plan = config::load(&options.file).unwrap().plan;
        assert_eq!(plan.rules[0].pool.backends.len(), options.backends.len());
        let cluster = plan.cluster.as_ref();
        assert_eq!(cluster.is_some(), options.cluster);
        assert_eq!(cluster.map_or(&[][..], |cluster| &cluster.peers), options.join);

        // Uncomment the settings one at a time, because some are alternatives to each other.
        let text = fs::read_to_string(&options.file).unwrap();
        let hint = |line: &&str| {
            let words = line.trim_start().strip_prefix("# ");
            words
                .and_then(|words| words.split_once(": "))
                .is_some_and(|(key, _)| key.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'))
        };
        let hints: Vec<&str> = text.lines().filter(hint).collect();
        assert!(hints.len() >= 4, "{text}");
        for hint in hints.iter().filter(|hint| !hint.contains("keys_file")) {
            let used = text.replace(hint, &hint.replacen("# ", "", 1));
            if let Err(faults) = config::parse(&used, "used", dir.path()) {
                panic!("{faults}\n{used}");
            }
        }
    }
}

#[test]
fn overwriting_requires_force_and_keeps_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path());
    fs::write(&options.file, "mine").unwrap();
    assert!(matches!(init(&options), Err(InitError::Exists(_))));
    assert_eq!(fs::read_to_string(&options.file).unwrap(), "mine");
    let force = InitOptions { force: true, ..options.clone() };
    assert!(init(&force).unwrap().contains("lb.yaml.old\n"));
    assert!(init(&force).unwrap().contains("lb.yaml.old2\n"));
    assert_eq!(fs::read_to_string(dir.path().join("lb.yaml.old")).unwrap(), "mine");
    assert!(fs::read_to_string(dir.path().join("lb.yaml.old2")).unwrap().contains("rules:"));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3, "something is left over");

    let nowhere = InitOptions { file: dir.path().join("none/lb.yaml"), ..options.clone() };
    assert!(init(&nowhere).unwrap_err().to_string().contains("`mkdir -p "));
    let directory = InitOptions { file: dir.path().to_owned(), ..force };
    assert!(init(&directory).unwrap_err().to_string().contains("it is a directory"));
    // Special files such as sockets and devices must never be replaced.
    let socket = InitOptions { file: dir.path().join("socket"), ..directory };
    let _listener = std::os::unix::net::UnixListener::bind(&socket.file).unwrap();
    let refused = init(&socket).unwrap_err().to_string();
    assert!(
        refused
            .ends_with("it is a socket, not a regular file; use `-` to write to standard output"),
        "{refused}"
    );
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4, "something is left over");
}

#[test]
fn errors_explain_the_cause_and_write_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = InitOptions { cluster: true, ..options(dir.path()) };
    let public = InitOptions { join: endpoints(&["203.0.113.7:9090"]), ..cluster.clone() };
    let missing = InitOptions { keys: Some("/nowhere/cluster.keys".into()), ..cluster.clone() };
    let taken = InitOptions { listen: ([0, 0, 0, 0], 9900).into(), ..cluster.clone() };
    let unnamed = InitOptions { node_name: Some(String::new()), ..cluster };
    for (options, why) in [
        (public, "203.0.113.7 is a public address"),
        (missing, "specify a file created by `tidegate keys generate`"),
        (taken, "9900"),
        (unnamed, "cluster.node_name"),
    ] {
        let refused = init(&options).unwrap_err().to_string();
        assert!(refused.contains(why), "{refused}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn keys_are_copied_and_readable_by_the_service_user() {
    let dir = tempfile::tempdir().unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let given = elsewhere.path().join("copied.keys");
    keys::generate(&given).unwrap();
    let owner = fs::metadata(&given).unwrap();
    // A chown to the current owner needs no privileges.
    let reader = User { id: owner.uid(), group: owner.gid(), groups: Vec::new() };
    let location = Location { state_dir: Some(PACKAGE_STATE), reader: Some(reader) };
    let first = InitOptions {
        cluster: true,
        join: endpoints(&["203.0.113.7:9090"]),
        node_name: Some("a ${HOME} \"b\"".to_owned()),
        keys: Some(given.clone()),
        ..options(dir.path())
    };
    let output = write(&first, &location).unwrap();
    assert!(
        output.contains("copied the keys to") && output.contains("systemctl restart"),
        "{output}"
    );
    let mode = |name: &str| fs::metadata(dir.path().join(name)).unwrap().mode() & 0o777;
    assert_eq!((mode("lb.yaml"), mode(KEYS)), (0o644, 0o600));
    let cluster = config::load(&first.file).unwrap().plan.cluster.unwrap();
    assert_eq!(cluster.state_dir.as_deref(), Some(Path::new(PACKAGE_STATE)));
    assert_eq!(cluster.node_name.to_string(), "a ${HOME} \"b\"");
    let ring = keys_file::read(&given).unwrap();
    assert_eq!(*cluster.keys.unwrap().ring, ring);

    // An existing key file is used without `--keys`.
    let again = InitOptions { keys: None, force: true, ..first };
    assert!(!write(&again, &location).unwrap().contains("copied the keys"));
    assert!(config::load(&again.file).unwrap().plan.cluster.unwrap().keys.is_some());
}

#[test]
fn package_directory_uses_the_package_state_dir() {
    assert_eq!(Location::of(Path::new("/etc/tidegate/lb.yaml")).state_dir, Some(PACKAGE_STATE));
    assert_eq!(Location::of(Path::new("/etc/lb.yaml")).state_dir, None);
    assert_eq!(Location::of(Path::new("lb.yaml")).state_dir, None);
}
