//! Looks up local users and switches to one.

use std::fs;

use tidegate_net::switch_user;

/// A user's UID and groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Supplementary groups.
    pub(crate) groups: Vec<u32>,
}

/// Permanently switches this process to the user `name`.
///
/// # Errors
/// The user does not exist, or this process is not root.
pub(super) fn switch_to_user(name: &str) -> Result<(), String> {
    let read = |path: &str| {
        fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))
    };
    let user = parse_user(name, &read("/etc/passwd")?, &read("/etc/group").unwrap_or_default());
    let user = user.ok_or_else(|| {
        format!("user `{name}` not found in /etc/passwd; specify the user that runs the node")
    })?;
    switch_user(user.uid, user.gid, &user.groups)
        .map_err(|error| format!("cannot switch to user `{name}`: {error}; `--as` requires root"))
}

/// Looks up the user `name`, without supplementary groups.
pub(super) fn find_user(name: &str) -> Option<User> {
    parse_user(name, &fs::read_to_string("/etc/passwd").ok()?, "")
}

/// The primary and supplementary groups of the user `uid`, or none if the user is not listed.
pub(crate) fn groups_of(uid: u32) -> Vec<u32> {
    let [passwd, group_file] =
        ["/etc/passwd", "/etc/group"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let entry = passwd.lines().find(|line| line.split(':').nth(2) == Some(&uid.to_string()));
    let user = entry.and_then(|line| parse_user(line.split(':').next()?, line, &group_file));
    user.map(|user| [vec![user.gid], user.groups].concat()).unwrap_or_default()
}

/// Looks `name` up in the text of passwd(5) and group(5).
fn parse_user(name: &str, passwd: &str, group_file: &str) -> Option<User> {
    let (uid, primary_gid) = passwd.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        let [user, _password, uid, gid, ..] = fields[..] else { return None };
        if user != name {
            return None;
        }
        Some((uid.parse().ok()?, gid.parse().ok()?))
    })?;
    let mut groups = Vec::new();
    for line in group_file.lines() {
        let fields: Vec<&str> = line.split(':').collect();
        let [_group, _password, gid, members, ..] = fields[..] else { continue };
        if members.split(',').any(|member| member.trim() == name)
            && let Ok(gid) = gid.parse()
        {
            groups.push(gid);
        }
    }
    Some(User { uid, gid: primary_gid, groups })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/bash
broken
tidegate:x:998:997::/nonexistent:/usr/sbin/nologin
";
    const GROUP: &str = "root:x:0:
ssl-cert:x:110:postgres,tidegate
tide:x:111:tidegate2
tidegate:x:997:
";

    #[test]
    fn lookup_returns_primary_and_supplementary_groups() {
        let user = User { uid: 998, gid: 997, groups: vec![110] };
        assert_eq!(parse_user("tidegate", PASSWD, GROUP), Some(user));
        assert_eq!(parse_user("broken", PASSWD, GROUP), None);
        assert_eq!(parse_user("nobody", PASSWD, GROUP), None);
        assert!(
            switch_to_user("no such user").unwrap_err().contains("user `no such user` not found")
        );
    }

    proptest! {
        #[test]
        fn parsing_never_panics(name in ".*", passwd in "[a:,0-9\n]*", group in "[a:,0-9\n]*") {
            let _ = (parse_user(&name, &passwd, &group), parse_user("a", &passwd, &group));
        }
    }
}
