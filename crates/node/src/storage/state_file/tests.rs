use std::fs;

use futures_util::FutureExt as _;
use tempfile::TempDir;
use tidegate_test_support::wait::{TEST_TIMEOUT, wait_until};
use tokio::sync::Mutex;

use super::*;
use crate::storage::registry::MEMBERS;

const NUMBERS: Item = Item { name: "numbers.json", ..MEMBERS };
const SHORT: Duration = Duration::from_millis(1);
const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save numbers",
    min_interval: Duration::ZERO,
    poll_interval: None,
    retry_delay: SHORT,
    wait_timeout: TEST_TIMEOUT,
};

#[derive(Default)]
struct Numbers {
    values: parking_lot::Mutex<Vec<u32>>,
    has_unmarked_changes: AtomicBool,
    has_started_writing: AtomicBool,
    /// A test locks it to stall a write.
    disk: Mutex<()>,
}

impl StateSource for Numbers {
    fn items(&self) -> &'static [Item] {
        &[NUMBERS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let values = self.values.lock().clone();
        if values.is_empty() {
            return Ok(SaveOutcome::NothingToSave);
        }
        self.has_started_writing.store(true, SeqCst);
        let _disk = self.disk.blocking_lock();
        json::save(dir, &NUMBERS, &values)?;
        Ok(SaveOutcome::Written)
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        self.has_unmarked_changes.swap(false, SeqCst)
    }
}

fn start(policy: SavePolicy) -> (TempDir, Arc<StateFile<Numbers>>) {
    let temp = tempfile::tempdir().unwrap();
    let file = StateFile::new(Some(temp.path().join("state")), policy, Numbers::default());
    tokio::spawn(Arc::clone(&file).keep_saved());
    (temp, file)
}

fn push(file: &StateFile<Numbers>, value: u32) {
    file.source().values.lock().push(value);
    file.mark_changed();
}

fn saved(file: &StateFile<Numbers>) -> Vec<u32> {
    json::load(file.dir().unwrap(), &NUMBERS)
}

#[tokio::test]
async fn changes_within_the_interval_share_one_write() {
    let (_temp, file) = start(SavePolicy { min_interval: 2 * TEST_TIMEOUT, ..POLICY });
    push(&file, 0);
    wait_until("the first change is saved", || saved(&file) == [0]).await;
    for value in 1..10 {
        push(&file, value);
        sleep(SHORT).await;
    }
    file.flush().await;
    assert_eq!((saved(&file).len(), file.write_counts()), (10, (2, 0)));
    file.flush().await;
    assert_eq!(file.write_counts(), (2, 0), "unchanged state needs no write");
}

#[tokio::test]
async fn polling_finds_unmarked_changes() {
    let (_temp, file) = start(SavePolicy { poll_interval: Some(SHORT), ..POLICY });
    file.source().values.lock().push(1);
    file.source().has_unmarked_changes.store(true, SeqCst);
    wait_until("the change is saved", || saved(&file) == [1]).await;
}

#[tokio::test]
async fn repair_rewrites_only_a_lost_file_that_this_process_owns() {
    let (_temp, file) = start(POLICY);
    let path = NUMBERS.path(file.dir().unwrap());
    let repair = async || {
        file.repair_if_lost();
        file.flush().await;
        (saved(&file), file.write_counts().0)
    };
    push(&file, 1);
    file.flush().await;
    assert_eq!(repair().await, (vec![1], 1));
    fs::remove_file(&path).unwrap();
    assert_eq!(repair().await, (vec![1], 2));
    fs::write(&path, "damaged").unwrap();
    assert_eq!(repair().await, (vec![1], 3));
    file.suspend().await;
    fs::write(&path, "[1, 2]").unwrap();
    assert_eq!(repair().await, (vec![1, 2], 3));
}

#[tokio::test]
async fn failed_write_is_reported_until_a_retry_succeeds() {
    let (_temp, file) = start(POLICY);
    fs::write(file.dir().unwrap(), "not a directory").unwrap();
    push(&file, 1);
    wait_until("the write is retried", || file.write_counts().1 >= 2).await;
    assert!(file.problem().unwrap().text.starts_with("cannot save numbers: "));
    fs::remove_file(file.dir().unwrap()).unwrap();
    wait_until("the problem clears", || file.problem().is_none()).await;
    assert_eq!(saved(&file), [1]);
}

#[tokio::test]
async fn problem_clears_when_nothing_is_left_to_save() {
    let (_temp, file) = start(POLICY);
    fs::write(file.dir().unwrap(), "not a directory").unwrap();
    push(&file, 1);
    wait_until("the write fails", || file.problem().is_some()).await;
    file.source().values.lock().clear();
    wait_until("the problem clears", || file.problem().is_none()).await;
    assert_eq!(file.write_counts().0, 0);
}

#[tokio::test]
async fn suspension_finishes_the_current_write_and_defers_later_ones() {
    let (_temp, file) = start(POLICY);
    let stall = file.source().disk.lock().await;
    push(&file, 1);
    wait_until("the write starts", || file.source().has_started_writing.load(SeqCst)).await;
    assert!(file.suspend().now_or_never().is_none());
    drop(stall);
    push(&file, 2);
    file.flush().await;
    assert_eq!(saved(&file), [1]);
    file.resume();
    wait_until("the deferred change is saved", || saved(&file) == [1, 2]).await;
}

#[tokio::test]
async fn stuck_disk_blocks_no_caller_and_loses_no_change() {
    let (_temp, file) = start(SavePolicy { wait_timeout: SHORT, ..POLICY });
    let stall = file.source().disk.lock().await;
    push(&file, 1);
    wait_until("the write starts", || file.source().has_started_writing.load(SeqCst)).await;
    push(&file, 2);
    file.flush().await;
    assert_eq!(file.write_counts(), (0, 0));
    drop(stall);
    wait_until("both changes are saved", || saved(&file) == [1, 2]).await;
}

#[tokio::test]
async fn limited_flush_reports_whether_the_write_has_ended() {
    let (_temp, file) = start(POLICY);
    let stall = file.source().disk.lock().await;
    push(&file, 1);
    assert!(!file.flush_within(SHORT).await);
    drop(stall);
    assert!(file.flush_within(TEST_TIMEOUT).await);
    assert_eq!(saved(&file), [1]);
}
