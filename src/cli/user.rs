//! Looks up local users and switches to one, for `check --as` and `init`.

use std::fs;

use crate::net::become_user;

/// A user's UID and groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) id: u32,
    pub(super) group: u32,
    /// Supplementary groups.
    pub(super) groups: Vec<u32>,
}

/// Permanently switches this process to the user `name`.
///
/// # Errors
/// The user does not exist, or this process is not root.
pub(super) fn switch_to_user(name: &str) -> Result<(), String> {
    let read = |path: &str| {
        fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))
    };
    let user = find(name, &read("/etc/passwd")?, &read("/etc/group").unwrap_or_default());
    let user = user.ok_or_else(|| {
        format!("user `{name}` not found in /etc/passwd; specify the user that runs the node")
    })?;
    become_user(user.id, user.group, &user.groups)
        .map_err(|error| format!("cannot switch to user `{name}`: {error}; `--as` requires root"))
}

/// Looks up the user `name`, without supplementary groups.
pub(super) fn user_named(name: &str) -> Option<User> {
    find(name, &fs::read_to_string("/etc/passwd").ok()?, "")
}

/// Looks `name` up in the text of passwd(5) and group(5).
fn find(name: &str, passwd: &str, group: &str) -> Option<User> {
    let (id, own) = passwd.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next()? == name;
        let (id, group) = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
        found.then_some((id, group))
    })?;
    let groups = group.lines().filter_map(|line| {
        let mut fields = line.split(':').skip(2);
        let number = fields.next()?.parse().ok()?;
        let member = fields.next()?.split(',').any(|member| member.trim() == name);
        member.then_some(number)
    });
    Some(User { id, group: own, groups: groups.collect() })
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
        let user = User { id: 998, group: 997, groups: vec![110] };
        assert_eq!(find("tidegate", PASSWD, GROUP), Some(user));
        assert_eq!(find("broken", PASSWD, GROUP), None);
        assert_eq!(find("nobody", PASSWD, GROUP), None);
        assert!(
            switch_to_user("no such user").unwrap_err().contains("user `no such user` not found")
        );
    }

    proptest! {
        #[test]
        fn parsing_never_panics(name in ".*", passwd in "[a:,0-9\n]*", group in "[a:,0-9\n]*") {
            let _ = (find(&name, &passwd, &group), find("a", &passwd, &group));
        }
    }
}
