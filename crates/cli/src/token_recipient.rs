//! Keeps a token that a command has found in a file from reaching another local user. Any user can
//! listen on the admin address while the node is stopped, or on the default address if the node has
//! another one.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tidegate_admin::Target;
use tidegate_base::common::Host;

use crate::console::print_note;
use crate::doctor::host::parse_proc_address;
use crate::setup::user::groups_of;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";
const READ: u32 = 0o4;
const SEARCH: u32 = 0o1;

/// Whether the token in `file` may be sent to `target`, which is an address of this host. The
/// listener must belong to root, to the caller, or to a user who can read the file anyway.
pub(crate) fn may_receive(target: &Target, file: &Path) -> bool {
    let recipient = identify(target, file);
    if let Recipient::Stranger(uid) = recipient {
        report_stranger(uid, target, file);
    }
    recipient == Recipient::Trusted
}

/// The listener at an address, as the recipient of a token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recipient {
    Trusted,
    /// Nothing listens yet, and a listener that appears later has not been checked.
    Absent,
    /// The listener belongs to this user, who must not learn the token.
    Stranger(u32),
}

/// Classifies the current listener at `target` as the recipient of the token in `file`.
pub(crate) fn identify(target: &Target, file: &Path) -> Recipient {
    // Without `/proc`, the owner is unknown, and commands must still work.
    let Ok(mut listeners) = read_listeners("/proc/net/tcp") else { return Recipient::Trusted };
    listeners.extend(read_listeners("/proc/net/tcp6").unwrap_or_default());
    let Some(uid) = find_owner(&listeners, target) else { return Recipient::Absent };
    if uid == 0 || uid == rustix::process::geteuid().as_raw() || can_read(uid, file) {
        return Recipient::Trusted;
    }
    Recipient::Stranger(uid)
}

/// Explains why the token in `file` is withheld.
pub(crate) fn report_stranger(uid: u32, target: &Target, file: &Path) {
    print_note(format_args!(
        "note: not sending the token in {}, because user {uid} listens at {target} and cannot read \
         that file; if that user runs the node, specify the token with --token-file",
        file.display()
    ));
}

/// The address and the owner of each listener. The table starts with the listeners, so the
/// connections of a busy host are not read.
fn read_listeners(table: &str) -> io::Result<Vec<(SocketAddr, u32)>> {
    let lines = BufReader::new(File::open(table)?).lines().skip(1).map_while(Result::ok);
    Ok(lines.map_while(|line| parse_listener(&line)).collect())
}

fn parse_listener(line: &str) -> Option<(SocketAddr, u32)> {
    let columns = Vec::from_iter(line.split_whitespace());
    let [_, local, _, LISTEN, _, _, _, uid, ..] = columns[..] else { return None };
    Some((parse_proc_address(local)?, uid.parse().ok()?))
}

/// The owner of the listener that accepts connections to `target`. The kernel prefers an exact
/// address to a wildcard, and IPv4 to IPv6.
fn find_owner(listeners: &[(SocketAddr, u32)], target: &Target) -> Option<u32> {
    let (any_v4, any_v6) = (Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into());
    let candidates: Vec<IpAddr> = match &target.endpoint().host {
        Host::Ip(ip) if ip.to_canonical().is_ipv4() => vec![ip.to_canonical(), any_v4, any_v6],
        Host::Ip(ip) => vec![*ip, any_v6],
        // The only name of this host is `localhost`, for which the client tries IPv4 first.
        Host::Name(_) => {
            vec![Ipv4Addr::LOCALHOST.into(), any_v4, Ipv6Addr::LOCALHOST.into(), any_v6]
        }
    };
    candidates.into_iter().find_map(|ip| {
        let address = SocketAddr::new(ip, target.endpoint().port);
        listeners.iter().find(|(bound, _)| *bound == address).map(|(_, uid)| *uid)
    })
}

/// Whether the user `uid` owns `file`, or may read it by the modes of the file and its directories.
fn can_read(uid: u32, file: &Path) -> bool {
    let (Ok(file), groups) = (fs::canonicalize(file), groups_of(uid)) else { return false };
    let permits = |path: &Path, permission: u32| {
        fs::metadata(path).is_ok_and(|metadata| {
            let shift = if groups.contains(&metadata.gid()) { 3 } else { 0 };
            metadata.uid() == uid || (metadata.mode() >> shift) & permission != 0
        })
    };
    // A container can reach its own file through a mount, whatever the directories allow.
    fs::metadata(&file).is_ok_and(|metadata| metadata.uid() == uid)
        || (permits(&file, READ) && file.ancestors().skip(1).all(|dir| permits(dir, SEARCH)))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::unix::fs::PermissionsExt as _;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn kernel_table_names_the_owner_of_a_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = (listener.local_addr().unwrap(), rustix::process::geteuid().as_raw());
        assert!(read_listeners("/proc/net/tcp").unwrap().contains(&own));
    }

    #[test]
    fn most_specific_listener_is_the_recipient() {
        let listeners = [("[::]:1", 1), ("127.0.0.1:1", 2), ("0.0.0.0:2", 3), ("[::1]:3", 4)]
            .map(|(address, uid)| (address.parse().unwrap(), uid));
        for (url, expected) in [
            ("127.0.0.1:1", Some(2)),
            ("127.0.0.2:1", Some(1)),
            ("localhost:2", Some(3)),
            ("[::1]:2", None),
            ("localhost:3", Some(4)),
            ("127.0.0.1:3", None),
        ] {
            assert_eq!(find_owner(&listeners, &url.parse().unwrap()), expected, "{url}");
        }
    }

    #[test]
    fn other_user_needs_access_to_the_file_and_its_directory() {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let file = dir.path().join("token");
        fs::write(&file, "secret").unwrap();
        for (dir_mode, file_mode, expected) in
            [(0o755, 0o644, true), (0o755, 0o640, false), (0o750, 0o644, false)]
        {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(dir_mode)).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(file_mode)).unwrap();
            assert_eq!(can_read(54_321, &file), expected, "{dir_mode:o} {file_mode:o}");
            assert!(can_read(rustix::process::geteuid().as_raw(), &file));
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(local in ".{0,40}:.{0,5}", uid in ".{0,12}") {
            let _ = parse_listener(&format!("0: {local} 0:0 0A 0:0 0:0 0 {uid} 0"));
        }
    }
}
