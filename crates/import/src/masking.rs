//! Quotes a directive for a message, which people paste into tickets and chats.

/// The length at which a quotation is cut, in bytes.
const MAX_LEN: usize = 200;
const MASK: &str = "***";
/// The directives whose arguments are secrets.
const SECRET_DIRECTIVES: [&str; 6] = [
    "stats auth",
    "dynamic-cookie-key",
    "secure_link_secret",
    "secure_link_md5",
    "setenv",
    "presetenv",
];
/// Parts of the names that precede a secret.
const SECRET_NAMES: [&str; 12] = [
    "authorization",
    "password",
    "secret",
    "token",
    "apikey",
    "-key",
    "_key",
    "x-auth",
    "x_auth",
    "auth ",
    "bearer ",
    "basic ",
];
/// The length from which a mix of letters and digits is assumed to be a random token.
const MIN_TOKEN_LEN: usize = 20;

/// Joins a directive's name and arguments, and masks the arguments that may be credentials.
pub(crate) fn quote<'a>(name: &str, args: impl Iterator<Item = &'a str>) -> String {
    let mut text = name.to_owned();
    let mut expects_secret = SECRET_DIRECTIVES.contains(&name);
    for arg in args {
        // These words end the values of a HAProxy test or action.
        expects_secret &= !matches!(arg, "}" | "if" | "unless");
        let shown = if (expects_secret && !is_syntax(arg)) || has_token(arg) {
            MASK.to_owned()
        } else if let Some(start) = secret_name(arg) {
            expects_secret = !arg.contains('/');
            match arg[start..].find([':', '=', ' ']) {
                Some(end) => format!("{}{MASK}", &arg[..=start + end]),
                None => arg.to_owned(),
            }
        } else {
            arg.to_owned()
        };
        let shown = without_user_info(shown);
        let quotes = if shown.is_empty() || shown.contains(' ') { "\"" } else { "" };
        text.extend([" ", quotes, &shown, quotes]);
        if text.len() > MAX_LEN {
            return text.chars().take(MAX_LEN).collect::<String>() + " ...";
        }
    }
    text
}

/// Returns the position of a name such as `password` in `arg`.
fn secret_name(arg: &str) -> Option<usize> {
    let lowercase = arg.to_ascii_lowercase();
    SECRET_NAMES.iter().filter_map(|name| lowercase.find(name)).min()
}

/// Whether `arg` is an operator, a flag or a variable.
fn is_syntax(arg: &str) -> bool {
    let is_variable = arg
        .strip_prefix('$')
        .is_some_and(|name| name.chars().all(|c| c.is_ascii_lowercase() || c == '_'));
    is_variable || matches!(arg, "" | "=" | "!=" | "~" | "!~" | ")" | "-i" | "-m" | "str" | "found")
}

fn has_token(arg: &str) -> bool {
    arg.split(|c: char| !c.is_ascii_alphanumeric())
        .any(|word| word.len() >= MIN_TOKEN_LEN && word.contains(|c: char| c.is_ascii_digit()))
}

fn without_user_info(arg: String) -> String {
    match (arg.find("://"), arg.rfind('@')) {
        (Some(scheme), Some(at)) if scheme < at => {
            format!("{}://{MASK}{}", &arg[..scheme], &arg[at..])
        }
        _ => arg,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_masked() {
        for (name, args, expected) in [
            ("auth_request", "/token", "auth_request /token"),
            ("stats auth", "a:b", "stats auth ***"),
            ("user", "a|password|$6$b", "user a password ***"),
            ("if", "($http_x_api_key|!=|a|)", "if ($http_x_api_key != *** )"),
            ("reqadd", "Authorization: Basic a|if|b", "reqadd Authorization:*** if b"),
            ("proxy_pass", "http://a:b@c/?token=d", "proxy_pass http://***@c/?token=***"),
            ("set", "$a|0123456789abcdef0123", "set $a ***"),
        ] {
            assert_eq!(quote(name, args.split('|')), expected);
        }
    }
}
