//! The check of names in rules. A client is known by its common name, and by the DNS names and URIs
//! of its certificate, each as it stands there. A rule that writes them as another tool does would
//! match no client, and one that it denies would be served.

/// Why a text names no client; the message says what is wrong, [`NameFault::remedy`] how to mend
/// it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameFault {
    /// Spaces, quotes or what cannot be seen are around it, or it is nothing else.
    #[error("{0:?} is not a valid name: it is empty or surrounded by whitespace or quotes")]
    Wrapped(String),
    /// A subject or an alternative name with its kind, as tools print them.
    #[error("{0:?} is not a valid name: it includes a field label such as `CN=` or `DNS:`")]
    Printed(String),
    /// A regular expression, or a variable.
    #[error("{0:?} is not a valid name: `{1}` is regex or template syntax, which is not supported")]
    Sign(String, &'static str),
}

impl NameFault {
    /// What to write instead, in the imperative.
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

/// Checks a name as a rule has it, `*` for any characters included.
///
/// # Errors
/// No client is called so.
pub fn check_name(text: &str) -> Result<(), NameFault> {
    if is_wrapped(text) {
        return Err(NameFault::Wrapped(text.to_owned()));
    }
    if is_printed(text) {
        return Err(NameFault::Printed(text.to_owned()));
    }
    sign(text).map_or(Ok(()), |sign| Err(NameFault::Sign(text.to_owned(), sign)))
}

/// Signs without width come along when a name is copied from a page. A quote at one end is part of
/// a nickname.
fn is_wrapped(text: &str) -> bool {
    let unseen =
        |c: char| c.is_whitespace() || c.is_control() || "\u{200b}\u{2060}\u{feff}".contains(c);
    let quoted = |quote| text.len() > 1 && text.starts_with(quote) && text.ends_with(quote);
    text.is_empty() || text.trim_matches(unseen) != text || ['"', '\'', '`'].into_iter().any(quoted)
}

/// `DNS:a.test`, `/O=Acme/CN=client.a`, `O = Acme, CN = client.a`. A common name may itself hold
/// `=`, commas and slashes: only parts that a subject is made of count (RFC 4514, 3).
fn is_printed(text: &str) -> bool {
    const KINDS: [&str; 6] = ["DNS", "URI", "IP", "IP Address", "email", "CN"];
    const PARTS: [&str; 9] =
        ["C", "ST", "L", "O", "OU", "DC", "STREET", "emailAddress", "serialNumber"];
    let subject = text.trim_start_matches("subject=").trim_start_matches(['/', '*', ' ']);
    let parts = || {
        let parts = subject.split([',', '/', '+']);
        parts.map(|part| part.split_once('=').map_or("", |(kind, _)| kind.trim()))
    };
    text.split_once(':').is_some_and(|(kind, _)| KINDS.contains(&kind))
        || !text.contains("://")
            && (parts().any(|kind| kind.eq_ignore_ascii_case("CN"))
                || parts().all(|kind| PARTS.contains(&kind)))
}

/// What only a regular expression or a template has.
fn sign(text: &str) -> Option<&'static str> {
    const FIRST: [&str; 2] = ["^", ".*"];
    const ANYWHERE: [&str; 4] = ["\\.", ".+", "-.*", "/.*"];
    const VARIABLES: [&str; 3] = ["${", "{{", "$("];
    let variable = VARIABLES.into_iter().find(|sign| text.contains(sign));
    if variable.is_some() || text.contains(' ') {
        return variable;
    }
    let first = FIRST.into_iter().find(|sign| text.starts_with(sign));
    first.or_else(|| ANYWHERE.into_iter().find(|sign| text.contains(sign)))
}

/// What stands for something else elsewhere and may be part of a name (`HOST$`, `CORP\ann`,
/// `node[1]`, `Who is it?`, the query of a URI): each counts only where it is hardly one. To be
/// warned of.
pub fn doubtful_sign(text: &str) -> Option<&'static str> {
    if text.contains(' ') {
        return None;
    }
    let between = |open, close| Some(text.split_once(open)?.1.split_once(close)?.0);
    // The host of a URI may be `[::1]`; a SPIFFE ID has neither that nor a query.
    let uri = text.contains("://") && !text.starts_with("spiffe:");
    let first = ["~", "!", "/"].into_iter().find(|sign| text.starts_with(sign));
    first
        .or_else(|| text.contains('|').then_some("|"))
        .or_else(|| (!uri && text.contains('?')).then_some("?"))
        .or_else(|| between('[', ']').filter(|_| !uri).map(|_| "[…]"))
        .or_else(|| between('{', '}').filter(|inner| inner.contains(',')).map(|_| "{…}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(texts: &[&str], is: fn(&NameFault) -> bool) {
        for text in texts {
            let fault = check_name(text).expect_err(text);
            assert!(is(&fault), "{text}: {fault}");
            assert!(!fault.remedy().is_empty());
        }
    }

    #[test]
    fn what_is_around_a_name_is_reported() {
        check(
            &["", " ", " client.a", "client.a ", "client.a\n", "\u{a0}a", "'a'", "\u{feff}a"],
            |fault| matches!(fault, NameFault::Wrapped(_)),
        );
    }

    #[test]
    fn what_tools_print_of_a_certificate_is_reported() {
        let subjects = "CN=client.a|cn=client.*|CN = client.a|*CN=client.a*|/C=DE/O=Acme/CN=client.a|\
                        O = Acme, CN = client.a|subject=CN = client.a|uid=ann+cn=Ann,ou=people|OU=ops|\
                        O=Acme,OU=ops|DNS:client.a|URI:spiffe://prod/web|IP Address:10.0.0.1";
        let subjects: Vec<_> = subjects.split('|').collect();
        check(&subjects, |fault| matches!(fault, NameFault::Printed(_)));
    }

    #[test]
    fn another_kind_of_wildcard_is_reported() {
        let signs = "^client .* .*.internal client-.* client.+ client\\.a ${CLIENT} {{client}} spiffe://prod/.*";
        let signs: Vec<_> = signs.split(' ').chain(["{{ client }}"]).collect();
        check(&signs, |fault| matches!(fault, NameFault::Sign(..)));
        let doubtful = "client.? client.[ab] client.{a,b} ~client !client.a /client/ client.a|client.b \
                        spiffe://prod/web-?";
        for text in doubtful.split(' ') {
            assert!(check_name(text).is_ok() && doubtful_sign(text).is_some(), "{text}");
        }
    }

    #[test]
    fn what_a_certificate_may_hold_is_a_name() {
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
