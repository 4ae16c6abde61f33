use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use tidegate_base::common::time;

use super::events::Step;
use super::evidence::QUIET_PERIOD;
use super::*;

/// A monitor of `conf/keys`, beside an unwatched directory `other`.
struct Fixture {
    dir: tempfile::TempDir,
    monitor: WriteMonitor,
    now: Instant,
}

impl Fixture {
    fn new(events: WriteEvents, lacks_leases: bool) -> Fixture {
        let (dir, monitor) = (tempfile::tempdir().unwrap(), WriteMonitor::default());
        monitor.start(events);
        monitor.state.lock().lacks_leases = lacks_leases;
        let fixture = Fixture { dir, monitor, now: time::now() };
        ["conf", "other"].iter().for_each(|name| fs::create_dir(fixture.path(name)).unwrap());
        fs::write(fixture.path("conf/keys"), "first version").unwrap();
        fixture.monitor.watch([&FileWatcher::for_config(&fixture.path("conf/keys"))]);
        fixture
    }

    /// One node that owns its files, and one that does not.
    fn with_and_without_leases() -> [Fixture; 2] {
        [false, true].map(|lacks_leases| Fixture::new(WriteEvents::open(), lacks_leases))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn is_loadable(&self, name: &str) -> bool {
        self.monitor.incomplete(self.now, &FileFingerprints::of([self.path(name)])).is_empty()
    }

    /// A child that another test has forked can keep a closed file open for a moment.
    #[track_caller]
    fn wait_loadable(&self, name: &str) {
        let deadline = time::now() + Duration::from_secs(30);
        while !self.is_loadable(name) {
            assert!(time::now() < deadline, "{name} is still awaited");
            std::thread::yield_now();
        }
    }
}

#[test]
fn rewritten_file_is_awaited_and_reported_until_it_is_closed() {
    for mut fixture in Fixture::with_and_without_leases() {
        let mut writer = File::create(fixture.path("conf/keys")).unwrap();
        assert!(!fixture.is_loadable("conf/keys"));
        assert_eq!(fixture.monitor.problem(fixture.now), None);
        writer.write_all(b"half").unwrap();
        for _ in 0..3 {
            fixture.now += QUIET_PERIOD;
            assert!(!fixture.monitor.poll(fixture.now) && !fixture.is_loadable("conf/keys"));
        }
        let problem = fixture.monitor.problem(fixture.now).unwrap();
        assert!(problem.contains("conf/keys is open for writing"), "{problem}");
        drop(writer);
        fixture.wait_loadable("conf/keys");
        assert!(fixture.monitor.poll(fixture.now) && !fixture.monitor.is_waiting());
    }
}

#[test]
fn new_and_recreated_files_are_awaited() {
    for fixture in Fixture::with_and_without_leases() {
        fs::remove_file(fixture.path("conf/keys")).unwrap();
        for (name, start) in [("conf/keys", "half"), ("conf/new", ""), ("other/new", "")] {
            let mut writer = File::create(fixture.path(name)).unwrap();
            writer.write_all(start.as_bytes()).unwrap();
            assert!(!fixture.is_loadable(name), "{name}");
            drop(writer);
            fixture.wait_loadable(name);
        }
    }
}

#[test]
fn empty_file_in_a_recreated_directory_is_awaited() {
    for mut fixture in Fixture::with_and_without_leases() {
        fs::rename(fixture.path("conf"), fixture.path("previous")).unwrap();
        fs::create_dir(fixture.path("conf")).unwrap();
        let writer = File::create(fixture.path("conf/keys")).unwrap();
        assert!(!fixture.is_loadable("conf/keys"));
        drop(writer);
        fixture.now += QUIET_PERIOD;
        fixture.wait_loadable("conf/keys");
    }
}

#[test]
fn write_through_another_path_is_awaited() {
    for mut fixture in Fixture::with_and_without_leases() {
        // Like a bind mount, a hard link causes no events in the watched directory.
        fs::hard_link(fixture.path("conf/keys"), fixture.path("other/keys")).unwrap();
        let writer = File::create(fixture.path("other/keys")).unwrap();
        for _ in 0..2 {
            assert!(!fixture.is_loadable("conf/keys"));
            fixture.now += QUIET_PERIOD;
        }
        drop(writer);
        fixture.wait_loadable("conf/keys");
    }
}

#[test]
fn second_command_that_has_not_appended_yet_is_awaited() {
    for fixture in Fixture::with_and_without_leases() {
        fs::write(fixture.path("conf/keys"), "header").unwrap();
        let writer = File::options().append(true).open(fixture.path("conf/keys")).unwrap();
        assert!(!fixture.is_loadable("conf/keys"));
        drop(writer);
        fixture.wait_loadable("conf/keys");
    }
}

#[test]
fn rename_is_immediate_although_both_versions_are_open() {
    for fixture in Fixture::with_and_without_leases() {
        let mut old = File::create(fixture.path("conf/keys")).unwrap();
        assert!(!fixture.is_loadable("conf/keys"));
        let mut new = File::create(fixture.path("conf/.new")).unwrap();
        new.write_all(b"complete").unwrap();
        fs::rename(fixture.path("conf/.new"), fixture.path("conf/keys")).unwrap();
        old.write_all(b"late").unwrap();
        assert!(fixture.is_loadable("conf/keys"));
        new.write_all(b", and half").unwrap();
        assert!(!fixture.is_loadable("conf/keys"));
    }
}

#[test]
fn config_map_swap_is_immediate_and_the_new_target_is_watched() {
    let fixture = Fixture::new(WriteEvents::open(), true);
    symlink("..data/list", fixture.path("conf/list")).unwrap();
    for version in ["v1", "v2"] {
        fs::create_dir(fixture.path("conf").join(version)).unwrap();
        fs::write(fixture.path(&format!("conf/{version}/list")), version).unwrap();
        symlink(version, fixture.path("conf/..new")).unwrap();
        fs::rename(fixture.path("conf/..new"), fixture.path("conf/..data")).unwrap();
        assert!(fixture.is_loadable("conf/list"));
    }
    fs::remove_file(fixture.path("conf/v2/list")).unwrap();
    let _writer = File::create(fixture.path("conf/v2/list")).unwrap();
    assert!(!fixture.is_loadable("conf/list"));
}

#[test]
fn requested_reload_accepts_an_open_file_until_it_changes_again() {
    for fixture in Fixture::with_and_without_leases() {
        let mut writer = File::create(fixture.path("conf/keys")).unwrap();
        assert!(!fixture.is_loadable("conf/keys"));
        fixture.monitor.accept_all();
        fs::set_permissions(fixture.path("conf/keys"), fs::Permissions::from_mode(0o600)).unwrap();
        assert!(fixture.is_loadable("conf/keys") && !fixture.monitor.is_waiting());
        writer.write_all(b"more").unwrap();
        assert!(!fixture.is_loadable("conf/keys"));
    }
}

#[test]
fn unobserved_write_waits_for_the_quiet_period() {
    let mut fixture = Fixture::new(WriteEvents::default(), true);
    for text in ["half", "half, and the rest"] {
        fs::write(fixture.path("conf/keys"), text).unwrap();
        for _ in 0..2 {
            assert!(!fixture.is_loadable("conf/keys"));
            fixture.now += QUIET_PERIOD / 2;
        }
    }
    assert!(fixture.is_loadable("conf/keys"));
}

#[test]
fn write_to_a_shared_folder_needs_no_close_event() {
    let recent = Evidence {
        change: Change::InPlace,
        is_empty: false,
        unchanged_for: Duration::ZERO,
        has_writer: None,
        is_local: false,
        last_step: Some(Step::Modified),
        is_open: false,
    };
    let quiet = Evidence { unchanged_for: QUIET_PERIOD, ..recent };
    assert_eq!((recent.delay(), quiet.delay()), (Some(Delay::UnknownWriter), None));
    for awaited in [Evidence { is_local: true, ..quiet }, Evidence { is_open: true, ..quiet }] {
        assert_eq!(awaited.delay(), Some(Delay::OpenWriter));
    }
}

#[test]
fn write_between_the_load_and_the_watch_waits_for_the_quiet_period() {
    let mut fixture = Fixture::new(WriteEvents::open(), true);
    fs::write(fixture.path("other/keys"), "first version").unwrap();
    let watcher = FileWatcher::for_config(&fixture.path("other/keys"));
    fs::write(fixture.path("other/keys"), "half").unwrap();
    fixture.monitor.watch([&watcher]);
    assert!(!fixture.is_loadable("other/keys"));
    fixture.now += QUIET_PERIOD;
    assert!(fixture.is_loadable("other/keys"));
}

#[test]
fn write_during_a_read_repeats_the_reload() {
    let fixture = Fixture::new(WriteEvents::open(), true);
    let read = FileFingerprints::of([fixture.path("conf/keys")]);
    fs::write(fixture.path("conf/keys"), "next").unwrap();
    assert_eq!(fixture.monitor.incomplete(fixture.now, &read).len(), 1);
    fixture.wait_loadable("conf/keys");
    assert_eq!([(); 3].map(|()| fixture.monitor.poll(fixture.now)), [false, true, false]);
}
