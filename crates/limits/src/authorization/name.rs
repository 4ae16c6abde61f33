//! Validation of identities in authorization rules. A client is identified by the exact common
//! name, DNS names and URIs in its certificate. A name in another tool's notation would match no
//! client, so a deny rule would silently have no effect.

/// An invalid identity. `Display` describes the problem, and [`NameFault::remedy`] gives a hint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameFault {
    /// The name is empty, or is surrounded by whitespace, invisible characters or quotes.
    #[error("{0:?} is not a valid name: it is empty or surrounded by whitespace or quotes")]
    Wrapped(String),
    /// The name includes a field label such as `CN=` or `DNS:`, as printed by certificate tools.
    #[error("{0:?} is not a valid name: it includes a field label such as `CN=` or `DNS:`")]
    Printed(String),
    /// The name contains regular expression or template syntax.
    #[error("{0:?} is not a valid name: `{1}` is regex or template syntax, which is not supported")]
    Sign(String, &'static str),
}

impl NameFault {
    /// Returns a hint on how to fix the name.
    pub fn remedy(&self) -> &'static str {
        match self {
            NameFault::Wrapped(_) => "write the name without surrounding whitespace or quotes",
            NameFault::Printed(_) => {
                "write the common name without `CN=`, or a DNS name or URI of the certificate"
            }
            NameFault::Sign(..) => "write the literal name, with `*` to match any characters",
        }
    }
}

/// Validates an identity pattern, in which `*` matches any characters.
///
/// # Errors
/// The pattern cannot match any real client.
pub fn check_name(text: &str) -> Result<(), NameFault> {
    if is_wrapped(text) {
        return Err(NameFault::Wrapped(text.to_owned()));
    }
    if has_field_label(text) {
        return Err(NameFault::Printed(text.to_owned()));
    }
    pattern_syntax(text).map_or(Ok(()), |token| Err(NameFault::Sign(text.to_owned(), token)))
}

/// Whether `text` is empty, is enclosed in quotes, or starts or ends with an invisible character.
/// Zero-width characters are often copied from web pages. A quote at only one end is allowed,
/// because it can be part of a nickname.
fn is_wrapped(text: &str) -> bool {
    let is_invisible =
        |c: char| c.is_whitespace() || c.is_control() || "\u{200b}\u{2060}\u{feff}".contains(c);
    let is_quoted_with = |quote| text.len() > 1 && text.starts_with(quote) && text.ends_with(quote);
    text.is_empty()
        || text.trim_matches(is_invisible) != text
        || ['"', '\'', '`'].into_iter().any(is_quoted_with)
}

/// Whether `text` includes certificate field labels, as in `DNS:a.test`, `/O=Acme/CN=client.a` or
/// `O = Acme, CN = client.a`. A common name may itself contain `=`, commas and slashes, so only
/// known attribute types count (RFC 4514, section 3).
fn has_field_label(text: &str) -> bool {
    const SAN_LABELS: [&str; 6] = ["DNS", "URI", "IP", "IP Address", "email", "CN"];
    const DN_ATTRIBUTES: [&str; 9] =
        ["C", "ST", "L", "O", "OU", "DC", "STREET", "emailAddress", "serialNumber"];
    if let Some((label, _)) = text.split_once(':')
        && SAN_LABELS.contains(&label)
    {
        return true;
    }
    // The path or query of a URI can look like a distinguished name.
    if text.contains("://") {
        return false;
    }
    let subject = text.trim_start_matches("subject=").trim_start_matches(['/', '*', ' ']);
    let mut has_only_attributes = true;
    for part in subject.split([',', '/', '+']) {
        let attribute = part.split_once('=').map_or("", |(attribute, _)| attribute.trim());
        if attribute.eq_ignore_ascii_case("CN") {
            return true;
        }
        has_only_attributes &= DN_ATTRIBUTES.contains(&attribute);
    }
    has_only_attributes
}

/// Returns a token that occurs only in regular expressions or templates.
fn pattern_syntax(text: &str) -> Option<&'static str> {
    const PREFIXES: [&str; 2] = ["^", ".*"];
    const ANYWHERE: [&str; 4] = ["\\.", ".+", "-.*", "/.*"];
    const VARIABLES: [&str; 3] = ["${", "{{", "$("];
    let variable = VARIABLES.into_iter().find(|token| text.contains(token));
    if variable.is_some() || text.contains(' ') {
        return variable;
    }
    let prefix = PREFIXES.into_iter().find(|token| text.starts_with(token));
    prefix.or_else(|| ANYWHERE.into_iter().find(|token| text.contains(token)))
}

/// Returns a token that is probably unsupported pattern syntax, so that the caller can warn. Such
/// characters also occur in real names (`HOST$`, `CORP\ann`, `node[1]`, `Who is it?`, a URI query),
/// so each is reported only in a context where a real name is unlikely.
pub fn doubtful_sign(text: &str) -> Option<&'static str> {
    if text.contains(' ') {
        return None;
    }
    // The host of a URI may be `[::1]`; a SPIFFE ID has neither that nor a query.
    let is_uri = text.contains("://") && !text.starts_with("spiffe:");
    if let Some(prefix) = ["~", "!", "/"].into_iter().find(|token| text.starts_with(token)) {
        return Some(prefix);
    }
    if text.contains('|') {
        return Some("|");
    }
    if !is_uri && text.contains('?') {
        return Some("?");
    }
    if !is_uri && enclosed_text(text, '[', ']').is_some() {
        return Some("[…]");
    }
    if enclosed_text(text, '{', '}').is_some_and(|inner| inner.contains(',')) {
        return Some("{…}");
    }
    None
}

/// The text between the first `open` and the next `close`.
fn enclosed_text(text: &str, open: char, close: char) -> Option<&str> {
    let (_, rest) = text.split_once(open)?;
    let (inner, _) = rest.split_once(close)?;
    Some(inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_rejected(texts: &[&str], is_expected: fn(&NameFault) -> bool) {
        for text in texts {
            let error = check_name(text).expect_err(text);
            assert!(is_expected(&error), "{text}: {error}");
            assert!(!error.remedy().is_empty());
        }
    }

    #[test]
    fn surrounding_whitespace_and_quotes_are_rejected() {
        assert_rejected(
            &["", " ", " client.a", "client.a ", "client.a\n", "\u{a0}a", "'a'", "\u{feff}a"],
            |error| matches!(error, NameFault::Wrapped(_)),
        );
    }

    #[test]
    fn field_labels_are_rejected() {
        let subjects = "CN=client.a|cn=client.*|CN = client.a|*CN=client.a*|/C=DE/O=Acme/CN=client.a|\
                        O = Acme, CN = client.a|subject=CN = client.a|uid=ann+cn=Ann,ou=people|OU=ops|\
                        O=Acme,OU=ops|DNS:client.a|URI:spiffe://prod/web|IP Address:10.0.0.1";
        let subjects: Vec<_> = subjects.split('|').collect();
        assert_rejected(&subjects, |error| matches!(error, NameFault::Printed(_)));
    }

    #[test]
    fn unsupported_pattern_syntax_is_reported() {
        let patterns = "^client .* .*.internal client-.* client.+ client\\.a ${CLIENT} {{client}} spiffe://prod/.*";
        let patterns: Vec<_> = patterns.split(' ').chain(["{{ client }}"]).collect();
        assert_rejected(&patterns, |error| matches!(error, NameFault::Sign(..)));
        let suspicious = "client.? client.[ab] client.{a,b} ~client !client.a /client/ client.a|client.b \
                        spiffe://prod/web-?";
        for text in suspicious.split(' ') {
            assert!(check_name(text).is_ok() && doubtful_sign(text).is_some(), "{text}");
        }
    }

    #[test]
    fn realistic_names_are_accepted() {
        for text in [
            "client.a",
            "*",
            "client.*",
            "*.example.com",
            "Jane Doe",
            "Acme Inc.",
            "Zoë O'Neil (Ops)",
            "Jane \"JD\"",
            "Who is it?",
            "a=b",
            "team=ops, site=fra1",
            "uid=1000",
            "dc=fra1,host=web3",
            "ann@example.com",
            "10.0.0.1",
            "CORP\\ann",
            "HOST$",
            "{8f3c9a2e-1111-4222-8333-944455556666}",
            "*=client.a",
            "spiffe://prod/*",
            "spiffe://prod/ns/web/sa/CN=x",
            "https://[::1]/who?is=it",
            "urn:uuid:8f3c9a2e-1111-4222-8333-944455556666",
            "客户端",
        ] {
            assert_eq!((check_name(text), doubtful_sign(text)), (Ok(()), None), "{text}");
        }
    }
}
