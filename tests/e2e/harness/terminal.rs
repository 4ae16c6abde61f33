//! Runs programs in a pseudoterminal.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::ptr::null_mut;
use std::sync::{Arc, Mutex};
use std::thread;

/// A terminal and the program in it, which is killed on drop.
pub(crate) struct Terminal {
    pub(crate) child: Child,
    /// The master side of the pseudoterminal.
    side: File,
    written: Arc<Mutex<Vec<u8>>>,
}

impl Terminal {
    /// Starts `command` in a terminal of this size.
    pub(crate) fn start(command: &mut Command, columns: u16, rows: u16) -> Terminal {
        let size = libc::winsize { ws_col: columns, ws_row: rows, ws_xpixel: 0, ws_ypixel: 0 };
        let (mut ours, mut theirs) = (-1, -1);
        // SAFETY: both numbers and the size live through the call, and the others may be null.
        let opened =
            unsafe { libc::openpty(&mut ours, &mut theirs, null_mut(), null_mut(), &size) };
        assert_eq!(opened, 0, "{}", io::Error::last_os_error());
        // SAFETY: they were just opened, and nobody else has them.
        let (side, inside) = unsafe { (File::from_raw_fd(ours), OwnedFd::from_raw_fd(theirs)) };
        command.env("TERM", "xterm");
        command.stdin(inside.try_clone().unwrap()).stdout(inside.try_clone().unwrap());
        command.stderr(inside);
        // SAFETY: only calls that may stand between fork and exec.
        unsafe {
            command.pre_exec(|| {
                libc::setsid();
                match libc::ioctl(0, libc::TIOCSCTTY, 0) {
                    0 => Ok(()),
                    _ => Err(io::Error::last_os_error()),
                }
            });
        }
        let child = command.spawn().unwrap();
        // `command` holds the slave side, which must close before the master side can reach EOF.
        command.stdin(std::process::Stdio::null()).stdout(std::process::Stdio::null());
        command.stderr(std::process::Stdio::null());
        let written = Arc::new(Mutex::new(Vec::new()));
        let (mut from, to) = (side.try_clone().unwrap(), Arc::clone(&written));
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                to.lock().unwrap().extend_from_slice(&buffer[..length]);
            }
        });
        Terminal { child, side, written }
    }

    /// Takes what was written since the last call.
    pub(crate) fn take(&self) -> String {
        let written = std::mem::take(&mut *self.written.lock().unwrap());
        String::from_utf8_lossy(&written).into_owned()
    }

    pub(crate) fn press(&mut self, keys: &str) {
        self.side.write_all(keys.as_bytes()).unwrap();
    }

    /// Whether the terminal is in canonical mode with echo, as a shell expects.
    pub(crate) fn is_cooked(&self) -> bool {
        // SAFETY: all zeros is a valid termios, which the call fills in.
        let settings = unsafe {
            let mut settings: libc::termios = std::mem::zeroed();
            assert_eq!(libc::tcgetattr(self.side.as_raw_fd(), &mut settings), 0);
            settings
        };
        let wanted = libc::ICANON | libc::ECHO | libc::ISIG;
        settings.c_lflag & wanted == wanted
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
