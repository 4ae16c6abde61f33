//! Explains `EADDRINUSE`, which does not distinguish a listener on the port from a connection that
//! uses it as its local port.

use std::net::SocketAddr;
use std::{fs, io};

/// Returns a hint for an `error` from binding a TCP listener to `address`, or `None` if the error
/// is not `EADDRINUSE`.
pub fn port_in_use_hint(error: &io::Error, address: &SocketAddr) -> Option<String> {
    if error.kind() != io::ErrorKind::AddrInUse {
        return None;
    }
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(read).concat();
    let range = read("/proc/sys/net/ipv4/ip_local_port_range");
    Some(build_hint(address.port(), &tables, &range))
}

/// Builds the hint from the kernel's TCP socket `tables` and its ephemeral port `range`.
fn build_hint(port: u16, tables: &str, range: &str) -> String {
    let port_hex = format!("{port:04X}");
    // The columns are slot, local address, remote address and state. State 0A is LISTEN.
    let states = tables.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let (_, local) = words.next()?.rsplit_once(':')?;
        (local == port_hex).then_some(words.nth(1)?)
    });
    let states: Vec<&str> = states.collect();
    if states.is_empty() || states.contains(&"0A") {
        return "another process is listening on this port (see `ss -ltnp`): stop it, or choose another port"
            .to_owned();
    }
    let mut bounds = range.split_whitespace().map(|end| end.parse::<u16>().ok());
    let holder = match (bounds.next().flatten(), bounds.next().flatten()) {
        (Some(first), Some(last)) if (first..=last).contains(&port) => format!(
            "an outgoing connection is using this port, which is in the ephemeral port range ({first} \
             to {last})"
        ),
        _ => "a connection is using this port".to_owned(),
    };
    format!(
        "{holder}; `ss -tanp 'sport = :{port}'` shows it. Choose another port, or reserve this one in \
         `net.ipv4.ip_local_reserved_ports` and try again after the connection closes"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: &str = "32768\t60999\n";

    #[test]
    fn hint_distinguishes_listeners_from_connections() {
        let line =
            |local: &str, state: &str| format!("   1: {local} 0101000A:1F91 {state} 0:0 00:0\n");
        let header_line = "  sl  local_address rem_address   st tx_queue\n".to_owned();
        let connection = line("0100007F:9C40", "01");
        let hint = build_hint(40_000, &(header_line.clone() + &connection), RANGE);
        assert!(
            hint.starts_with("an outgoing connection is using this port, which is in"),
            "{hint}"
        );
        assert!(hint.contains("`ss -tanp 'sport = :40000'`"), "{hint}");
        let hint = build_hint(40_000, &connection, "50000 60000");
        assert!(hint.starts_with("a connection is using this port; "), "{hint}");
        // Accepted connections share the listener's port.
        for tables in [header_line.clone(), connection + &line("00000000:9C40", "0A")] {
            let hint = build_hint(40_000, &tables, RANGE);
            assert!(hint.starts_with("another process is listening on this port"), "{hint}");
        }
    }

    #[test]
    fn hint_uses_the_real_socket_tables() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let hint = |address: SocketAddr| {
            let error = std::net::TcpListener::bind(address).unwrap_err();
            port_in_use_hint(&error, &address).unwrap()
        };
        assert!(
            hint(client.local_addr().unwrap())
                .contains("an outgoing connection is using this port")
        );
        assert!(
            hint(server.local_addr().unwrap())
                .contains("another process is listening on this port")
        );
    }
}
