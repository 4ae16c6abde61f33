//! The CORS policy of a route, which decides the CORS headers of each response.

mod origin;

pub use origin::{AllowedOrigins, OriginError, OriginPattern};
use tidegate_http::message::field_name::{is_token, names_equal};
use tidegate_http::message::sink::FieldSink;
use tidegate_http::message::{Field, Framing, RequestHead};
use tidegate_http::route::overrides;

const PREFIX: &str = "Access-Control-";
const ALLOW_ORIGIN: &str = "Access-Control-Allow-Origin";
const ALLOW_CREDENTIALS: &str = "Access-Control-Allow-Credentials";
const ALLOW_METHODS: &str = "Access-Control-Allow-Methods";
const ALLOW_HEADERS: &str = "Access-Control-Allow-Headers";
const EXPOSE_HEADERS: &str = "Access-Control-Expose-Headers";
const MAX_AGE: &str = "Access-Control-Max-Age";
const REQUEST_METHOD: &str = "Access-Control-Request-Method";
const REQUEST_HEADERS: &str = "Access-Control-Request-Headers";

/// The methods that browsers allow whatever the preflight response lists.
const SAFELISTED_METHODS: [&str; 3] = ["GET", "HEAD", "POST"];

/// The `cors:` settings of a rule or route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorsPolicy {
    /// The origins whose scripts may read responses.
    pub origins: AllowedOrigins,
    /// The methods that preflights allow.
    pub methods: AllowedNames,
    /// The request headers that preflights allow.
    pub headers: AllowedNames,
    /// The response headers that scripts may read, separated by commas.
    pub expose_headers: String,
    /// Whether scripts may read the responses to requests with cookies or HTTP authentication.
    pub credentials: bool,
    /// How many seconds browsers may cache a preflight response.
    pub max_age: Option<u64>,
}

/// The methods or the header names that a preflight response allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllowedNames {
    /// All names.
    Any,
    /// These names, separated by commas.
    Listed(String),
}

impl CorsPolicy {
    /// Writes the headers of a response to any request other than a preflight.
    pub(crate) fn write_response<'f>(
        &self,
        request: impl Iterator<Item = Field<'f>>,
        out: &mut impl FieldSink,
    ) {
        if self.write_origin(request, out) {
            add_unless_empty(out, EXPOSE_HEADERS, &self.expose_headers);
        }
    }

    /// Writes the headers of a response to a preflight. They name only the requested method and
    /// headers, because browsers cache each name for the URL, and a request with another name may
    /// belong to a route with another policy.
    pub(crate) fn write_preflight<'f>(
        &self,
        request: impl Iterator<Item = Field<'f>> + Clone,
        out: &mut impl FieldSink,
    ) {
        // Omitting only `Access-Control-Allow-Methods` would not reject a method. Browsers take that
        // as approval if the preflight was forced, for example by an upload listener.
        let method = requested_method(request.clone()).filter(|method| self.allows_method(method));
        let Some(method) = method else { return };
        if !self.write_origin(request.clone(), out) {
            return;
        }
        out.add(ALLOW_METHODS, method.as_bytes());
        let headers = requested_headers(request)
            .filter(|name| self.headers.allows(name, str::eq_ignore_ascii_case));
        add_unless_empty(out, ALLOW_HEADERS, &Vec::from_iter(headers).join(", "));
        if let Some(seconds) = self.max_age {
            out.add_number(MAX_AGE, seconds);
        }
    }

    /// The request headers that a response depends on, even if this request has none of them.
    /// Otherwise a cache could serve a response without CORS headers to an allowed origin.
    pub(crate) fn vary(&self, is_preflight: bool, rule_matches_origin: bool) -> &'static str {
        match (is_preflight, self.origins.is_any() && !rule_matches_origin) {
            (true, _) => "Origin, Access-Control-Request-Method, Access-Control-Request-Headers",
            (false, false) => "Origin",
            (false, true) => "",
        }
    }

    fn allows_method(&self, method: &str) -> bool {
        SAFELISTED_METHODS.contains(&method) || self.methods.allows(method, |a, b| a == b)
    }

    /// Adds `Access-Control-Allow-Origin` and any credentials header if the request's origin is
    /// allowed, and returns whether it is. `*` is also sent to requests without `Origin`, so that
    /// one cached response serves every client.
    fn write_origin<'f>(
        &self,
        request: impl Iterator<Item = Field<'f>>,
        out: &mut impl FieldSink,
    ) -> bool {
        if self.origins.is_any() {
            out.add(ALLOW_ORIGIN, b"*");
            return true;
        }
        let origin = single_value(request, "Origin").filter(|origin| self.origins.lists(origin));
        let Some(origin) = origin else { return false };
        out.add(ALLOW_ORIGIN, origin);
        if self.credentials {
            out.add(ALLOW_CREDENTIALS, b"true");
        }
        true
    }
}

impl AllowedNames {
    /// Whether the method or header `name` is allowed. The literal name `*` never is, because
    /// browsers would cache it as a wildcard.
    fn allows(&self, name: &str, is_equal: impl Fn(&str, &str) -> bool) -> bool {
        match self {
            _ if name == "*" => false,
            AllowedNames::Any => true,
            AllowedNames::Listed(names) => {
                names.split(',').any(|listed| is_equal(listed.trim_ascii(), name))
            }
        }
    }
}

/// Whether the policy decides the value of the response header `name`.
pub fn is_managed_header(name: &str) -> bool {
    [ALLOW_ORIGIN, ALLOW_CREDENTIALS, ALLOW_METHODS, ALLOW_HEADERS, EXPOSE_HEADERS, MAX_AGE]
        .iter()
        .any(|managed| names_equal(managed, name))
}

pub(crate) fn has_cors_prefix(name: &str) -> bool {
    name.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
}

/// Whether the request is a preflight, valid or not.
pub(crate) fn is_preflight(method: &str, fields: &[Field<'_>]) -> bool {
    let has_header = |name: &str| fields.iter().any(|field| field.name.eq_ignore_ascii_case(name));
    method == "OPTIONS" && has_header("Origin") && has_header(REQUEST_METHOD)
}

/// Whether the request is a CORS preflight as browsers send it, with neither a body nor credentials
/// (Fetch, section 4.8).
pub(crate) fn is_browser_preflight(head: &RequestHead<'_>) -> bool {
    let has_header =
        |name: &str| head.fields.iter().any(|field| field.name.eq_ignore_ascii_case(name));
    is_preflight(head.method, head.fields)
        && head.body == Framing::None
        && !has_header("authorization")
        && !has_header("cookie")
        && overrides::methods(head).next().is_none()
}

/// The header names that a preflight announces. Invalid names are skipped.
pub(crate) fn requested_headers<'f>(
    request: impl Iterator<Item = Field<'f>>,
) -> impl Iterator<Item = &'f str> {
    let lists = request.filter(|field| field.name.eq_ignore_ascii_case(REQUEST_HEADERS));
    lists.flat_map(|field| field.value.split(|byte| *byte == b',')).filter_map(token)
}

/// The method that a preflight announces, or `None` if it is empty, repeated or not a token.
pub(crate) fn requested_method<'f>(request: impl Iterator<Item = Field<'f>>) -> Option<&'f str> {
    single_value(request, REQUEST_METHOD).and_then(token)
}

/// The value of the header `name`, if the request has exactly one.
fn single_value<'f>(request: impl Iterator<Item = Field<'f>>, name: &str) -> Option<&'f [u8]> {
    let mut all = request.filter(|field| field.name.eq_ignore_ascii_case(name));
    let first = all.next()?;
    all.next().is_none().then_some(first.value)
}

fn token(text: &[u8]) -> Option<&str> {
    std::str::from_utf8(text.trim_ascii()).ok().filter(|text| is_token(text))
}

fn add_unless_empty(out: &mut impl FieldSink, name: &str, value: &str) {
    if !value.is_empty() {
        out.add(name, value.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: (&str, &str) = ("origin", "https://app.test");
    const PUT: (&str, &str) = (REQUEST_METHOD, "PUT");

    fn policy(origins: &[&str]) -> CorsPolicy {
        CorsPolicy {
            origins: origins.iter().map(|text| OriginPattern::parse(text).unwrap()).collect(),
            methods: AllowedNames::Listed("PUT, DELETE".to_owned()),
            headers: AllowedNames::Listed(String::new()),
            expose_headers: "ETag".to_owned(),
            credentials: false,
            max_age: None,
        }
    }

    fn fields<'f>(headers: &[(&'f str, &'f str)]) -> Vec<Field<'f>> {
        headers.iter().map(|(name, value)| Field { name, value: value.as_bytes() }).collect()
    }

    /// The headers that `write` adds, without their common prefix.
    fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<String> {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap().lines().map(|line| line.replace(PREFIX, "")).collect()
    }

    fn response(policy: &CorsPolicy, request: &[(&str, &str)]) -> Vec<String> {
        written(|out| policy.write_response(fields(request).into_iter(), out))
    }

    fn preflight(policy: &CorsPolicy, request: &[(&str, &str)]) -> Vec<String> {
        written(|out| policy.write_preflight(fields(request).into_iter(), out))
    }

    #[test]
    fn a_response_names_only_the_requesting_origin() {
        let policy = CorsPolicy { credentials: true, ..policy(&["https://a.test", APP.1]) };
        assert_eq!(
            response(&policy, &[APP]),
            ["Allow-Origin: https://app.test", "Allow-Credentials: true", "Expose-Headers: ETag"]
        );
    }

    #[test]
    fn an_unlisted_missing_or_repeated_origin_gets_no_headers() {
        let policy = CorsPolicy { credentials: true, ..policy(&[APP.1]) };
        for request in [&[("Origin", "https://b.test"), PUT][..], &[PUT], &[APP, APP, PUT]] {
            assert!(response(&policy, request).is_empty(), "{request:?}");
            assert!(preflight(&policy, request).is_empty(), "{request:?}");
        }
        assert_eq!(policy.vary(false, false), "Origin");
    }

    #[test]
    fn the_wildcard_origin_does_not_depend_on_the_request() {
        let policy = policy(&["*"]);
        for request in [&[APP][..], &[]] {
            assert_eq!(response(&policy, request), ["Allow-Origin: *", "Expose-Headers: ETag"]);
        }
        assert_eq!(policy.vary(false, false), "");
        assert_eq!(policy.vary(false, true), "Origin");
    }

    #[test]
    fn a_preflight_gets_only_the_requested_names_that_are_allowed() {
        let headers = AllowedNames::Listed("X-A, X-B".to_owned());
        let policy = CorsPolicy { headers, max_age: Some(0), ..policy(&["*"]) };
        assert_eq!(
            preflight(&policy, &[APP, PUT, (REQUEST_HEADERS, "x-b,x-c,x")]),
            ["Allow-Origin: *", "Allow-Methods: PUT", "Allow-Headers: x-b", "Max-Age: 0"]
        );
    }

    #[test]
    fn an_unlisted_method_gets_no_headers_unless_it_is_safelisted() {
        let request = |method| preflight(&policy(&["*"]), &[APP, (REQUEST_METHOD, method)]);
        for method in ["PATCH", "put", "PU"] {
            assert!(request(method).is_empty(), "{method}");
        }
        assert_eq!(request("POST"), ["Allow-Origin: *", "Allow-Methods: POST"]);
    }

    #[test]
    fn a_requested_asterisk_is_not_repeated() {
        let (methods, headers) = (AllowedNames::Any, AllowedNames::Any);
        let policy = CorsPolicy { methods, headers, ..policy(&["*"]) };
        assert!(preflight(&policy, &[APP, (REQUEST_METHOD, "*")]).is_empty());
        assert_eq!(
            preflight(&policy, &[APP, PUT, (REQUEST_HEADERS, "*")]),
            ["Allow-Origin: *", "Allow-Methods: PUT"]
        );
    }

    #[test]
    fn wildcards_repeat_the_requested_names_including_authorization() {
        let (methods, headers) = (AllowedNames::Any, AllowedNames::Any);
        let policy = CorsPolicy { methods, headers, ..policy(&["*"]) };
        let names = [(REQUEST_HEADERS, "authorization,x-a, ,not valid"), (REQUEST_HEADERS, "x-b")];
        assert_eq!(
            preflight(&policy, &[APP, PUT, names[0], names[1]]),
            ["Allow-Origin: *", "Allow-Methods: PUT", "Allow-Headers: authorization, x-a, x-b"]
        );
        assert_eq!(preflight(&policy, &[APP, PUT]), ["Allow-Origin: *", "Allow-Methods: PUT"]);
    }

    #[test]
    fn a_preflight_is_an_options_request_with_an_origin_and_a_method() {
        assert!(is_preflight("OPTIONS", &fields(&[APP, PUT])));
        assert!(is_preflight("OPTIONS", &fields(&[APP, (REQUEST_METHOD, "")])));
        assert!(!is_preflight("GET", &fields(&[APP, PUT])));
        for request in [[APP], [PUT]] {
            assert!(!is_preflight("OPTIONS", &fields(&request)), "{request:?}");
        }
    }
}
