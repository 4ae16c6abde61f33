//! The `cors:` section.

use tidegate_proxy::plan::cors::{OriginError, OriginPattern};

use crate::error::{Problem, quote};
use crate::file::*;
use crate::schema::parsers::{header_name, method};

section! {
    struct Cors {
        enabled: bool = true => optional(Bool);
        origins: Items<Scalar<OriginPattern>> => optional(OneOrMore(&Text(any::<OriginPattern>)));
        methods: Items<String> = default_methods() => optional(OneOrMore(&Text(method)));
        headers: Items<String> => optional(OneOrMore(&Text(header_name)));
        expose_headers: Items<String> => optional(OneOrMore(&Text(header_name)));
        credentials: bool => optional(Bool);
        max_age: Option<Scalar<Duration>> => optional(DURATION);
    }
}

impl Cors {
    /// Removes the disabled sections of a rule, except for those that override the rule's policy.
    pub(in crate::file) fn remove_disabled(rule: &mut Rule) {
        rule.cors.take_if(|cors| !cors.enabled);
        for route in rule.routes.iter_mut().flatten() {
            if route.cors.take_if(|cors| !cors.enabled).is_some() && rule.cors.is_some() {
                route.cors = Some(Cors { enabled: false, ..Cors::default() });
            }
        }
    }
}

/// The methods that browsers allow whatever the preflight response lists.
fn default_methods() -> Items<String> {
    ["GET", "HEAD", "POST"].map(|method| Some(method.to_owned())).into()
}

impl ConfigScalar for OriginPattern {
    fn parse(text: &str) -> Result<Self, Problem> {
        const EXAMPLE: &str = "write one origin per item, such as `https://app.example.com:8443`";
        let invalid =
            |reason: &str, hint: &str| Problem::new(format!("{} {reason}", quote(text)), hint);
        let suggest = |pattern: OriginPattern| format!("write {}", quote(&pattern.to_string()));
        OriginPattern::parse(text).map_err(|error| match error {
            OriginError::Scheme => match OriginPattern::parse(&format!("https://{text}")) {
                Ok(pattern) => invalid("has no scheme", &suggest(pattern)),
                Err(_) => invalid("does not start with a scheme", EXAMPLE),
            },
            OriginError::TrailingSlash(pattern) => {
                invalid("ends with a slash, which an origin never does", &suggest(pattern))
            }
            OriginError::Path(pattern) => {
                invalid("has a path or query, which is not part of an origin", &suggest(pattern))
            }
            // Do not quote the text, because errors are logged.
            OriginError::Userinfo => Problem::new("the origin contains credentials", "remove them"),
            OriginError::Wildcard => invalid(
                "has a `*` in an unsupported position",
                "write `*` alone, or as the first label, such as `https://*.example.com`",
            ),
            OriginError::NotAscii => {
                invalid("is not ASCII", "write the host in Punycode (`xn--`), as browsers send it")
            }
            OriginError::Authority => invalid("has an invalid host or port", EXAMPLE),
        })
    }

    fn canonical(&self) -> String {
        self.to_string()
    }
}
