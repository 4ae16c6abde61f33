//! Runs `tidegate tail`, and collects its output.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};

use crate::wait::{TEST_TIMEOUT, becomes_true};

/// A running `tidegate tail`, killed on drop.
pub struct TailCommand {
    /// The process.
    pub child: Child,
    lines: Arc<Mutex<Vec<String>>>,
}

impl TailCommand {
    /// Starts `binary` against the admin API at `admin`.
    pub fn start(binary: impl AsRef<Path>, admin: SocketAddr, arguments: &str) -> TailCommand {
        let (reader, writer) = std::io::pipe().unwrap();
        let mut command = Command::new(binary.as_ref());
        command.args(["tail", "--admin", &admin.to_string()]).args(arguments.split_whitespace());
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        let tail = TailCommand { child: command.spawn().unwrap(), lines: Arc::default() };
        let lines = Arc::clone(&tail.lines);
        std::thread::spawn(move || {
            for line in BufReader::new(reader).lines().map_while(Result::ok) {
                lines.lock().unwrap().push(line);
            }
        });
        tail
    }

    /// Waits for a line of standard output or standard error that contains `text`, and consumes it.
    #[track_caller]
    pub fn expect(&self, text: &str) {
        let is_found = becomes_true(TEST_TIMEOUT, || {
            let mut lines = self.lines.lock().unwrap();
            lines.extract_if(.., |line| line.contains(text)).next().is_some()
        });
        assert!(is_found, "no line contains {text:?}: {:#?}", self.lines.lock().unwrap());
    }
}

impl Drop for TailCommand {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
