use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::*;

const EXISTING: FileState = Some((1, 1, 1, [(0, 0); 2]));

fn watch(watcher: &mut FileWatcher, files: impl IntoIterator<Item = PathBuf>) {
    let files = files.into_iter().map(|file| (file, Polling::InTurns));
    watcher.watch(files, &FileFingerprints::default());
}

async fn reports_change(watcher: &mut FileWatcher) -> bool {
    let result = tokio::time::timeout(Duration::from_secs(10), watcher.changed()).await;
    result.is_ok_and(|changed| !changed.is_empty())
}

async fn reports_no_change(watcher: &mut FileWatcher) -> bool {
    tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await.is_err()
}

#[tokio::test]
async fn reports_each_change_and_deletion_once() {
    let dir = tempfile::tempdir().unwrap();
    let path_of = |name: &str| dir.path().join(name);
    let write = |name: &str, text: &str| fs::write(path_of(name), text).unwrap();
    ["cert", "key", "late"].iter().for_each(|name| write(name, "one"));
    let mut watcher =
        FileWatcher { poll_interval: Duration::from_millis(5), ..FileWatcher::default() };
    assert!(reports_no_change(&mut watcher).await, "there is nothing to watch");

    watch(&mut watcher, [path_of("cert"), path_of("key")]);
    assert!(reports_change(&mut watcher).await, "it may have changed since it was read");
    assert!(reports_no_change(&mut watcher).await, "the change was reported twice");
    watch(&mut watcher, [path_of("cert"), path_of("key")]);
    assert!(reports_no_change(&mut watcher).await, "these files were already watched");
    watch(&mut watcher, [path_of("cert"), path_of("key"), path_of("late")]);
    assert!(reports_change(&mut watcher).await, "a newly watched file");

    write("cert", "two, and longer");
    assert!(reports_change(&mut watcher).await, "the certificate");
    write("key", "two, and longer");
    assert!(reports_change(&mut watcher).await, "and then its key");
    fs::remove_file(path_of("late")).unwrap();
    assert!(reports_change(&mut watcher).await, "a deleted file");
    write("key", "three");
    assert!(reports_change(&mut watcher).await, "a change while another file is missing");
    write("late", "there again");
    assert!(reports_change(&mut watcher).await);

    watch(&mut watcher, [path_of("key")]);
    write("cert", "nobody's affair");
    assert!(reports_no_change(&mut watcher).await);

    let mut fingerprints = FileFingerprints::default();
    ["cert", "none"].iter().for_each(|name| fingerprints.record(&path_of(name)));
    watcher.watch_since(fingerprints.clone());
    assert!(reports_no_change(&mut watcher).await, "the files match their fingerprints");
    write("none", "there now");
    watch(&mut watcher, [path_of("key")]);
    watcher.watch_since(fingerprints.clone());
    let changed = watcher.changed().await;
    assert_eq!(changed, [path_of("none")], "created after its fingerprint was recorded");
    assert!(fingerprints.contains_any(&changed) && !fingerprints.contains_any(&[path_of("key")]));
}

#[test]
fn large_set_is_polled_in_turns_and_reported_together() {
    let path_of = |index: usize| PathBuf::from(format!("{index:04}"));
    let crl = PathBuf::from("crl");
    let mut files = vec![(crl.clone(), Polling::Always)];
    files.extend((0..4 * FILES_PER_TURN).map(|index| (path_of(index), Polling::InTurns)));
    let loaded = FileFingerprints(files.iter().map(|(path, _)| (path.clone(), None)).collect());
    let mut watcher = FileWatcher::default();
    watcher.watch(files, &loaded);

    for turn in [0_usize, 1, 2, 3, 0] {
        let mut polled = Vec::new();
        let changed = watcher.poll(|path| {
            polled.push(path.to_owned());
            None
        });
        let due = (turn * FILES_PER_TURN..).take(FILES_PER_TURN).map(path_of);
        assert_eq!(polled, Vec::from_iter(due.chain([crl.clone()])));
        assert!(changed.is_empty());
    }

    // The next poll finds the key, while the certificate has just had its turn.
    let (cert, key) = (path_of(0), path_of(FILES_PER_TURN));
    let state_of = |path: &Path| if path == cert || path == key { EXISTING } else { None };
    assert_eq!([(); 4].map(|()| watcher.poll(state_of).len()), [0, 0, 2, 0]);
}

#[test]
fn rollback_of_a_loaded_change_that_no_poll_saw_is_reported() {
    let (mut watcher, path) = (FileWatcher::default(), PathBuf::from("cert"));
    for state in [None, EXISTING] {
        let loaded = FileFingerprints(BTreeMap::from([(path.clone(), state)]));
        watcher.watch([(path.clone(), Polling::InTurns)], &loaded);
    }
    assert_eq!([(); 3].map(|()| watcher.poll(|_| None).len()), [0, 1, 0]);
}

#[test]
fn contents_returns_none_after_a_file_changes() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("key");
    fs::write(&file, "one").unwrap();
    let mut fingerprints = FileFingerprints::default();
    fingerprints.record(&file);
    assert_eq!(fingerprints.contents().unwrap().unwrap()[&file], b"one");
    fs::write(&file, "another").unwrap();
    assert_eq!(fingerprints.contents().unwrap(), None);
    fs::remove_file(&file).unwrap();
    assert!(fingerprints.contents().is_err());
}

#[tokio::test]
async fn constantly_changing_file_does_not_block_other_changes() {
    let dir = tempfile::tempdir().unwrap();
    let path_of = |name: &str| dir.path().join(name);
    let mut watcher =
        FileWatcher { poll_interval: Duration::from_millis(20), ..FileWatcher::default() };
    ["cert", "log"].iter().for_each(|name| fs::write(path_of(name), "one").unwrap());
    watch(&mut watcher, [path_of("cert"), path_of("log")]);
    assert!(reports_change(&mut watcher).await);
    fs::write(path_of("cert"), "two, and longer").unwrap();
    let mut text = String::new();
    let writing = async {
        loop {
            text.push('x');
            fs::write(path_of("log"), &text).unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let changed = tokio::select! {
        changed = watcher.changed() => changed,
        () = writing => unreachable!(),
        () = tokio::time::sleep(Duration::from_secs(10)) => panic!("the changing log file blocked the report"),
    };
    assert!(changed.contains(&path_of("cert")));
}

fn config_watcher(path: &Path) -> FileWatcher {
    let mut watcher = FileWatcher::for_config(path);
    watcher.poll_interval = Duration::from_millis(5);
    watcher
}

#[tokio::test]
async fn reports_write_rename_and_config_map_swap_once() {
    let dir = tempfile::tempdir().unwrap();
    let path_of = |name: &str| dir.path().join(name);
    fs::create_dir(path_of("v1")).unwrap();
    fs::create_dir(path_of("v2")).unwrap();
    fs::write(path_of("v1/lb.yaml"), "one").unwrap();
    fs::write(path_of("v2/lb.yaml"), "two").unwrap();
    symlink("v1", path_of("..data")).unwrap();
    symlink("..data/lb.yaml", path_of("lb.yaml")).unwrap();
    let mut watcher = config_watcher(&path_of("lb.yaml"));

    symlink("v2", path_of("..data_tmp")).unwrap();
    fs::rename(path_of("..data_tmp"), path_of("..data")).unwrap();
    assert!(reports_change(&mut watcher).await, "the swap of a ConfigMap");

    fs::write(path_of("v2/lb.yaml"), "three, in place").unwrap();
    assert!(reports_change(&mut watcher).await, "a plain write");

    fs::write(path_of("new"), "four").unwrap();
    fs::rename(path_of("new"), path_of("lb.yaml")).unwrap();
    assert!(reports_change(&mut watcher).await, "a rename over the link");

    fs::set_permissions(path_of("lb.yaml"), fs::Permissions::from_mode(0o600)).unwrap();
    assert!(reports_change(&mut watcher).await, "a permission change");

    fs::write(path_of("lb.yaml"), "five, and a signal").unwrap();
    watcher = config_watcher(&path_of("lb.yaml"));
    let result = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
    assert!(result.is_err(), "the change was reported twice");
}

#[tokio::test]
async fn directory_watch_reports_only_configuration_files() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("a.yaml"), "one").unwrap();
    let mut watcher = config_watcher(dir.path());
    fs::write(dir.path().join("a.yaml"), "two, and longer").unwrap();
    assert!(reports_change(&mut watcher).await, "a change");
    fs::write(dir.path().join("b.yaml"), "").unwrap();
    assert!(reports_change(&mut watcher).await, "a new file");
    fs::remove_file(dir.path().join("a.yaml")).unwrap();
    assert!(reports_change(&mut watcher).await, "a deleted file");
    fs::write(dir.path().join("notes.txt"), "").unwrap();
    fs::write(dir.path().join(".b.yaml.swp"), "").unwrap();
    let result = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
    assert!(result.is_err(), "these are not configuration files");
}

#[tokio::test]
async fn waits_for_missing_file_to_reappear() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lb.yaml");
    fs::write(&path, "one").unwrap();
    let mut watcher = config_watcher(&path);
    fs::remove_file(&path).unwrap();
    let result = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
    assert!(result.is_err(), "a missing file must not trigger a reload");
    fs::write(&path, "another").unwrap();
    assert!(reports_change(&mut watcher).await);
}
