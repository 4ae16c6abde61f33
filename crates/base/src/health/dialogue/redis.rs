//! Redis and compatible servers: sends AUTH if a password is set, then PING and QUIT, one at a time
//! (RESP, <https://redis.io/docs/latest/develop/reference/protocol-spec/>).

use super::{Dialogue, Finding, Step, shown};
use crate::common::redact::contains_secret_part;
use crate::health::plan::Password;

/// Maximum length of a reply line.
const MAX_LINE_LEN: usize = 4096;

/// Error codes that are safe to show when the rest of a reply is not.
const ERROR_CODES: [&str; 7] =
    ["ERR", "WRONGPASS", "NOPERM", "DENIED", "LOADING", "BUSY", "MASTERDOWN"];

pub(super) struct RedisPing {
    password: Option<Password>,
    auth: Option<Vec<u8>>,
    /// The reply to AUTH is outstanding.
    authenticating: bool,
}

impl RedisPing {
    pub(super) fn new(user: Option<&str>, password: Option<&Password>) -> Self {
        let auth = password.map(|password| {
            let args = ["AUTH"].into_iter().chain(user).chain([password.as_str()]);
            encode_command(&args.collect::<Vec<_>>())
        });
        RedisPing { password: password.cloned(), authenticating: auth.is_some(), auth }
    }

    /// A reply as it may appear in logs and in the API. Servers that do not know AUTH quote its
    /// arguments in their error.
    pub(super) fn redact_reply(&self, reply: &[u8]) -> String {
        let password = self.password.as_ref().map(Password::as_str);
        if !password.is_some_and(|password| contains_secret_part(reply, password.as_bytes())) {
            return shown(reply);
        }
        let code = ERROR_CODES.iter().find(|code| reply.starts_with(code.as_bytes()));
        let code = code.map(|code| format!("{code} ")).unwrap_or_default();
        format!("{code}(text withheld: it may contain the password)")
    }
}

impl Dialogue for RedisPing {
    fn opening(&self) -> Vec<u8> {
        self.auth.clone().unwrap_or_else(|| encode_command(&["PING"]))
    }

    fn read(&mut self, received: &[u8]) -> Step {
        let Some(end) = received.windows(2).position(|end| end == b"\r\n") else {
            return if received.len() > MAX_LINE_LEN {
                Step::end(Finding::Down("not a Redis response".to_owned()))
            } else {
                Step::NEED_MORE
            };
        };
        let line = &received[..end];
        if std::mem::take(&mut self.authenticating)
            && (line == b"+OK" || is_no_password_error(line))
        {
            return Step::Continue { used: end + 2, send: encode_command(&["PING"]) };
        }
        Step::End {
            send: encode_command(&["QUIT"]),
            finding: classify_reply(line, |text| self.redact_reply(text)),
        }
    }
}

/// Classifies the reply to PING, or to a rejected AUTH.
fn classify_reply(line: &[u8], redact: impl Fn(&[u8]) -> String) -> Finding {
    let Some(error) = line.strip_prefix(b"-") else {
        return match line {
            b"+PONG" => Finding::Up("PONG".to_owned()),
            _ => Finding::Down(format!("unexpected reply `{}`", redact(line))),
        };
    };
    let text = redact(error);
    if error.starts_with(b"ERR max number of clients") {
        return Finding::Full(text);
    }
    match error.starts_with(b"NOAUTH") {
        true => {
            Finding::Down("authentication required; set `password` in the health check".to_owned())
        }
        // LOADING, MASTERDOWN, BUSY, WRONGPASS, DENIED: clients would get the same.
        false => Finding::Down(text),
    }
}

/// Whether the server rejected AUTH because it has no password configured.
fn is_no_password_error(line: &[u8]) -> bool {
    let text = shown(line);
    text.contains("no password is set") || text.contains("without any password configured")
}

pub(super) fn encode_command(args: &[&str]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len());
    args.iter().for_each(|arg| out += &format!("${}\r\n{arg}\r\n", arg.len()));
    out.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_that_echoes_password_is_redacted() {
        let failure = |reply: &str| {
            let mut check = RedisPing::new(None, Some(&Password::new("open\nsesame")));
            match check.read(format!("{reply}\r\n").as_bytes()) {
                Step::End { finding: Finding::Down(text), .. } => text,
                other => panic!("{other:?}"),
            }
        };
        for echo in ["open sesame", "open\\nsesame", "OPEN", "open ses"] {
            let text = failure(&format!("-ERR unknown command 'AUTH' with '{echo}'"));
            assert_eq!(text, "ERR (text withheld: it may contain the password)");
            assert!(!failure(&format!("+{echo}")).contains(echo));
        }
        assert_eq!(failure("-WRONGPASS invalid pair"), "WRONGPASS invalid pair");
    }
}
