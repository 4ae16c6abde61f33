//! A live connection through a rule to an echo backend.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use super::node::IO_TIMEOUT;

/// A connection that a test keeps open to check that it survives an event.
pub(crate) struct EchoConnection {
    stream: BufReader<TcpStream>,
    /// The name of the backend.
    pub(crate) backend: String,
}

impl EchoConnection {
    /// Connects and reads the backend's greeting.
    pub(crate) fn open(address: SocketAddr) -> Result<EchoConnection, String> {
        let stream = TcpStream::connect_timeout(&address, IO_TIMEOUT)
            .map_err(|error| format!("connect {address}: {error}"))?;
        stream.set_read_timeout(Some(IO_TIMEOUT)).map_err(|error| error.to_string())?;
        let mut connection =
            EchoConnection { stream: BufReader::new(stream), backend: String::new() };
        let greeting = connection.read_line()?;
        let name = greeting.strip_prefix("Reply from upstream ").ok_or("no greeting")?;
        connection.backend = name.to_owned();
        Ok(connection)
    }

    /// Checks that the backend still echoes.
    pub(crate) fn check_alive(&mut self) -> Result<(), String> {
        self.stream.get_ref().write_all(b"still there?\n").map_err(|error| error.to_string())?;
        let echoed = self.read_line()?;
        (echoed == "still there?").then_some(()).ok_or(echoed)
    }

    fn read_line(&mut self) -> Result<String, String> {
        let mut line = String::new();
        match self.stream.read_line(&mut line) {
            Ok(0) => Err("closed".into()),
            Ok(_) => Ok(line.trim_end().to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}
