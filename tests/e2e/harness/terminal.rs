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
    master: File,
    output: Arc<Mutex<Vec<u8>>>,
}

impl Terminal {
    /// Starts `command` in a terminal of this size.
    pub(crate) fn start(command: &mut Command, columns: u16, rows: u16) -> Terminal {
        let size = libc::winsize { ws_col: columns, ws_row: rows, ws_xpixel: 0, ws_ypixel: 0 };
        let (mut master_fd, mut slave_fd) = (-1, -1);
        // SAFETY: both descriptors and `size` outlive the call. The other arguments may be null.
        let result =
            unsafe { libc::openpty(&mut master_fd, &mut slave_fd, null_mut(), null_mut(), &size) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
        // SAFETY: both descriptors were just opened and have no other owner.
        let (master, slave) =
            unsafe { (File::from_raw_fd(master_fd), OwnedFd::from_raw_fd(slave_fd)) };
        command.env("TERM", "xterm");
        command.stdin(slave.try_clone().unwrap()).stdout(slave.try_clone().unwrap());
        command.stderr(slave);
        // SAFETY: the closure makes only calls that are safe between fork and exec.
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
        let output = Arc::new(Mutex::new(Vec::new()));
        let (mut reader, buffer_handle) = (master.try_clone().unwrap(), Arc::clone(&output));
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = reader.read(&mut buffer) {
                buffer_handle.lock().unwrap().extend_from_slice(&buffer[..length]);
            }
        });
        Terminal { child, master, output }
    }

    /// Returns the program's output since the last call.
    pub(crate) fn take_output(&self) -> String {
        let output = std::mem::take(&mut *self.output.lock().unwrap());
        String::from_utf8_lossy(&output).into_owned()
    }

    pub(crate) fn press(&mut self, keys: &str) {
        self.master.write_all(keys.as_bytes()).unwrap();
    }

    /// Whether the terminal is in canonical mode with echo, as a shell expects.
    pub(crate) fn is_cooked(&self) -> bool {
        // SAFETY: all zeros is a valid termios, which the call fills in.
        let settings = unsafe {
            let mut settings: libc::termios = std::mem::zeroed();
            assert_eq!(libc::tcgetattr(self.master.as_raw_fd(), &mut settings), 0);
            settings
        };
        let cooked_flags = libc::ICANON | libc::ECHO | libc::ISIG;
        settings.c_lflag & cooked_flags == cooked_flags
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
