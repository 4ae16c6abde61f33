//! The accept loop survives file descriptor exhaustion. The test needs its own process, so it runs
//! itself again in a shell with a lower limit.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use tidegate_proxy::RuleSpec;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};

const CHILD_ENV_VAR: &str = "TIDEGATE_TEST_STARVED";
const MAX_OPEN_FILES: usize = 96;

/// Reruns itself in a child process with few file descriptors. The proxy must pause accepting
/// on EMFILE, and resume once descriptors are free.
#[test]
fn without_descriptors_accepting_pauses_and_goes_on_when_some_come_back() {
    if std::env::var_os(CHILD_ENV_VAR).is_some() {
        let runtime = tokio::runtime::Builder::new_multi_thread();
        { runtime }.enable_all().worker_threads(2).build().unwrap().block_on(exhaust_and_recover());
        return;
    }
    let test_binary = std::env::current_exe().unwrap();
    // The test harness names each thread after its test.
    let test_name = std::thread::current().name().unwrap().to_owned();
    let output = Command::new("sh")
        .args([
            "-c",
            &format!("ulimit -n {MAX_OPEN_FILES}; exec \"$0\" --exact {test_name} --nocapture"),
        ])
        .arg(test_binary)
        .env(CHILD_ENV_VAR, "1")
        .output()
        .unwrap();
    // A child that finds no test with this name also succeeds.
    let has_run = String::from_utf8_lossy(&output.stdout).contains("1 passed");
    assert!(
        output.status.success() && has_run,
        "{}\n{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Opens connections until the proxy pauses accepting on EMFILE. Closes them, and checks that a
/// new client is served.
async fn exhaust_and_recover() {
    let backend = Backend::greeting("!").await;
    // The backend also runs out of descriptors. The idle timeout ends sessions that it cannot
    // accept.
    let idle_timeout = Duration::from_millis(500);
    let proxy = Proxy::start(RuleSpec { idle_timeout, ..plan(&[backend.address]) }).await;
    // The clients and the backend share this process, so descriptors may run out with no connection
    // waiting to be accepted. Releasing a reserved descriptor then allows one more client, which
    // the proxy has no descriptor to accept.
    let mut reserved: Vec<File> = (0..16).map(|_| File::open("/dev/null").unwrap()).collect();
    let mut clients = Vec::new();
    let exhaust = async {
        while proxy.workers.accept_pauses().contains(&("emfile", 0)) {
            match TcpStream::connect(proxy.address).await {
                Ok(client) => clients.push(client),
                Err(_) => {
                    reserved.pop();
                    // Poll, because failed connects and accepts release descriptors in the
                    // meantime.
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
        }
    };
    timeout(TEST_TIMEOUT, exhaust).await.expect("accepting never paused on EMFILE");
    drop((clients, reserved));
    // The accept loop has survived and serves new clients.
    let recover = async {
        loop {
            if let Ok(mut client) = TcpStream::connect(proxy.address).await
                && client.read_u8().await.is_ok()
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, recover).await.expect("accepting did not resume");
}
