//! Who has a port that cannot be bound: `EADDRINUSE` does not say whether that is a listener or a
//! connection that happens to come from there.

use std::fs;
use std::io;
use std::net::SocketAddr;

/// What is to be said behind `error`, which binding a TCP listener to `address` gave; `None`: it is
/// about something else than a port in use.
pub(crate) fn port_in_use(error: &io::Error, address: &SocketAddr) -> Option<String> {
    if error.kind() != io::ErrorKind::AddrInUse {
        return None;
    }
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(read).concat();
    let range = read("/proc/sys/net/ipv4/ip_local_port_range");
    Some(explain(address.port(), &tables, &range))
}

/// As the kernel's `tables` of TCP and its `range` of ports for outgoing connections have it.
fn explain(port: u16, tables: &str, range: &str) -> String {
    let wanted = format!("{port:04X}");
    // Number, own address, other address, state; 0A listens.
    let states = tables.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let (_, own) = words.next()?.rsplit_once(':')?;
        (own == wanted).then_some(words.nth(1)?)
    });
    let states: Vec<&str> = states.collect();
    if states.is_empty() || states.contains(&"0A") {
        return "another process is listening on this port (see `ss -ltnp`): stop it, or choose another port"
            .to_owned();
    }
    let mut ends = range.split_whitespace().map(|end| end.parse::<u16>().ok());
    let holder = match (ends.next().flatten(), ends.next().flatten()) {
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
    fn a_port_is_held_by_a_listener_or_a_connection() {
        let line = |own: &str, state: &str| format!("   1: {own} 0101000A:1F91 {state} 0:0 00:0\n");
        let head = "  sl  local_address rem_address   st tx_queue\n".to_owned();
        let connection = line("0100007F:9C40", "01");
        let said = explain(40_000, &(head.clone() + &connection), RANGE);
        assert!(
            said.starts_with("an outgoing connection is using this port, which is in"),
            "{said}"
        );
        assert!(said.contains("`ss -tanp 'sport = :40000'`"), "{said}");
        let said = explain(40_000, &connection, "50000 60000");
        assert!(said.starts_with("a connection is using this port; "), "{said}");
        // Connections of a listener have its port as well.
        for tables in [head.clone(), connection + &line("00000000:9C40", "0A")] {
            let said = explain(40_000, &tables, RANGE);
            assert!(said.starts_with("another process is listening on this port"), "{said}");
        }
    }

    #[test]
    fn the_holder_of_a_port_is_told_as_this_machine_has_it() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let said = |address: SocketAddr| {
            let error = std::net::TcpListener::bind(address).unwrap_err();
            port_in_use(&error, &address).unwrap()
        };
        assert!(
            said(client.local_addr().unwrap())
                .contains("an outgoing connection is using this port")
        );
        assert!(
            said(server.local_addr().unwrap())
                .contains("another process is listening on this port")
        );
    }
}
