//! String checks for the keys of `tls.acme`.

use std::net::IpAddr;
use std::time::Duration;

use base64ct::{Base64Unpadded, Encoding as _};
use tidegate_acme::{LETSENCRYPT, LETSENCRYPT_STAGING};

use super::parsers::is_dns_name;
use crate::error::{Problem, quote};
use crate::scalars::url::Url;
use crate::scalars::{ConfigScalar as _, matches_keyword};

const MAX_PROPAGATION_DELAY: Duration = Duration::from_secs(30 * 60);
/// Maximum length of a Base64 key, in characters.
const MAX_KEY_CHARS: usize = 1024;

/// Converts a name to lower case without a trailing dot, or to a canonical IP address.
pub(crate) fn normalize_domain(text: &str) -> String {
    let unbracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    match unbracketed.unwrap_or(text).parse::<IpAddr>() {
        Ok(address) => address.to_canonical().to_string(),
        Err(_) => text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase(),
    }
}

/// A name for which a CA can issue a certificate: a host name, a wildcard or an IP address.
pub(crate) fn domain(text: &str) -> Result<(), Problem> {
    const EXAMPLE: &str = "write a host name, for example `www.example.com`";
    let invalid = |reason: &str, hint: &str| {
        Err(Problem::new(format!("{} is not a domain name: {reason}", quote(text)), hint))
    };
    let name = normalize_domain(text);
    if let Ok(address) = name.parse::<IpAddr>() {
        return match address.is_unspecified() || address.is_multicast() {
            true => invalid("clients cannot connect to this address", EXAMPLE),
            false => Ok(()),
        };
    }
    let base = name.strip_prefix("*.").unwrap_or(&name);
    if name.contains('/') {
        invalid("it has a scheme or a path", EXAMPLE)
    } else if name.contains(':') {
        invalid("it has a port", "remove the port; a certificate is valid for all ports")
    } else if !name.is_ascii() {
        let hint = "write its ASCII (Punycode) form, for example `xn--bcher-kva.example`";
        invalid("it contains non-ASCII characters", hint)
    } else if name.contains([',', ' ']) {
        invalid("it contains a comma or a space", "write a list with one name per item")
    } else if base.contains('*') {
        let hint = "write a name, or a wildcard such as `*.example.com`";
        invalid("`*` must be the entire first label", hint)
    } else if name.contains('_') {
        invalid("certificates cannot contain underscores", EXAMPLE)
    } else if name.len() > 253 || !is_dns_name(base) {
        invalid("it is not a valid DNS name", EXAMPLE)
    } else {
        Ok(())
    }
}

pub(crate) fn directory(text: &str) -> Result<(), Problem> {
    directory_url(text).map(drop)
}

/// Resolves the value of `directory` to a URL. Equivalent spellings give the same URL, because it
/// identifies the account and the stored certificates.
pub(crate) fn directory_url(text: &str) -> Result<String, Problem> {
    const HINT: &str = "write `letsencrypt`, `letsencrypt-staging`, or a URL such as \
                        `https://ca.example.com/directory`";
    if matches_keyword(text, "letsencrypt") {
        return Ok(LETSENCRYPT.to_owned());
    }
    if matches_keyword(text, "letsencrypt-staging") {
        return Ok(LETSENCRYPT_STAGING.to_owned());
    }
    let url = Url::parse(text).map_err(|problem| Problem::new(problem.message, HINT))?;
    if !url.tls {
        return Err(Problem::new(format!("{} does not use HTTPS", quote(text)), HINT));
    }
    Ok(url.origin() + &url.target)
}

/// One email address that can be part of a `mailto:` URL (RFC 8555, section 7.3).
pub(crate) fn email(text: &str) -> Result<(), Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!$&'*+-.=_~".contains(&byte);
    let is_valid = text.split_once('@').is_some_and(|(user, host)| {
        (1..=64).contains(&user.len()) && user.bytes().all(is_allowed) && is_dns_name(host)
    });
    if !is_valid {
        let message = format!("{} is not an email address", quote(text));
        return Err(Problem::new(message, "write one address, for example `ops@example.com`"));
    }
    Ok(())
}

/// A profile name or a key ID, which the CA defines.
pub(crate) fn identifier(text: &str) -> Result<(), Problem> {
    if !(1..=256).contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let message = format!("{} is not a valid identifier", quote(text));
        return Err(Problem::new(message, "write 1 to 256 ASCII characters without spaces"));
    }
    Ok(())
}

/// The name of a TSIG key, which has the syntax of a DNS name.
pub(crate) fn key_name(text: &str) -> Result<(), Problem> {
    if !is_dns_name(text.strip_suffix('.').unwrap_or(text)) {
        let message = format!("{} is not a TSIG key name", quote(text));
        let hint = "write the name of the key on the DNS server, for example `acme`";
        return Err(Problem::new(message, hint));
    }
    Ok(())
}

/// The name of a DNS hook, which cannot be a path.
pub(crate) fn hook_name(text: &str) -> Result<(), Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !(1..=64).contains(&text.len()) || !text.bytes().all(is_allowed) {
        let hint = "write up to 64 letters, digits, `-` and `_`; the path of the program belongs in \
                    the top-level `dns_hooks`";
        return Err(Problem::new(format!("{} is not a hook name", quote(text)), hint));
    }
    Ok(())
}

pub(crate) fn propagation_delay(text: &str) -> Result<(), Problem> {
    const HINT: &str = "write a duration of up to `30m`, for example `10s`";
    let delay = Duration::read(text).map_err(|problem| Problem::new(problem.message, HINT))?;
    if delay > MAX_PROPAGATION_DELAY {
        return Err(Problem::new(format!("{} is too long", quote(text)), HINT));
    }
    Ok(())
}

pub(crate) fn base64_key(text: &str) -> Result<(), Problem> {
    // The message must not quote the key.
    decode_key(text).map(drop).ok_or_else(|| {
        let hint = "copy the key as the CA or the DNS server shows it, up to 1024 characters";
        Problem::new("the key is not valid Base64", hint)
    })
}

/// Decodes a key. CAs use the URL-safe alphabet and DNS servers the standard one, so both are
/// accepted, with or without padding.
pub(crate) fn decode_key(text: &str) -> Option<Vec<u8>> {
    let text = text.trim();
    if text.len() > MAX_KEY_CHARS {
        return None;
    }
    let standard = text.trim_end_matches('=').replace('-', "+").replace('_', "/");
    Base64Unpadded::decode_vec(&standard).ok().filter(|key| !key.is_empty())
}
