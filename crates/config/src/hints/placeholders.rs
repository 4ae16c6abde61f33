//! Finds the variables and placeholders of nginx, HAProxy, Envoy, Caddy and Traefik in a text.

use std::ops::Range;

/// Maximum length of a placeholder. It keeps the scan linear in the length of the text.
const MAX_LENGTH: usize = 128;

/// How a value is used, which determines what is suspicious in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Context {
    Redirect,
    /// The value of a header that is set or added.
    Header,
    /// `rewrite_prefix`.
    Rewrite,
    /// A request path that is compared.
    PathMatch,
    File,
    /// Any other text. `$5` and `$schema` are ordinary in a body, so only known names count.
    Literal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syntax {
    /// `$host`.
    Nginx,
    /// `$name`, where the name is not built into nginx.
    CustomVariable,
    /// `$1`, `${1}` or `\1`.
    Capture,
    /// `%[src]`, `%ci` or `%{+Q}`.
    Haproxy,
    /// `%REQ(:authority)%`.
    Envoy,
    /// `{host}` outside a template, or a path parameter such as `{id}`.
    Braces,
    /// `{{ .Name }}`.
    GoTemplate,
}

impl Syntax {
    pub(crate) fn description(self) -> &'static str {
        match self {
            Syntax::Nginx => "an nginx variable",
            Syntax::CustomVariable => "an nginx or shell variable",
            Syntax::Capture => "a regex capture",
            Syntax::Haproxy => "an HAProxy format expression",
            Syntax::Envoy => "an Envoy command operator",
            Syntax::Braces => "a placeholder",
            Syntax::GoTemplate => "a Traefik or Go template",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Placeholder {
    pub(crate) range: Range<usize>,
    pub(crate) syntax: Syntax,
    /// The equivalent in tidegate's template syntax.
    pub(crate) equivalent: Option<&'static str>,
}

/// Our placeholders, each with its spellings in other proxies. Case is ignored.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("{scheme}", "$scheme %[ssl_fc,iif(https,http)] %REQ(:scheme)% %REQ(x-forwarded-proto)%"),
    (
        "{host}",
        "$host $http_host $server_name %[hdr(host)] %[req.hdr(host)] %REQ(:authority)% %REQ(host)%",
    ),
    ("{path}", "$uri $document_uri %[path] %HPO"),
    ("{query}", "$args $query_string $is_args$args $is_args$query_string %[query] %HQ"),
    ("{uri}", "$request_uri %[pathq] %[url] %[capture.req.uri] %HU %REQ(:path)%"),
    (
        "{client}",
        "$remote_addr $binary_remote_addr $proxy_protocol_addr %[src] %ci \
         %DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    ),
    ("{identity}", "%[ssl_c_s_dn(cn)]"),
    ("{request_id}", "$request_id %[unique-id] %[uuid()] %ID %REQ(x-request-id)%"),
];

/// Built-in nginx variables without an equivalent, besides those with one of the prefixes below.
const NGINX_NAMES: &str = "hostname https is_args msec pid request status nginx_version \
    connection connection_upgrade connection_requests content_type content_length document_root \
    body_bytes_sent bytes_sent time_iso8601 time_local date_gmt date_local";

const NGINX_PREFIXES: &str =
    "http_ arg_ cookie_ sent_http_ upstream_ ssl_ proxy_ request_ remote_ server_ realip_ geoip_";

/// HAProxy log-format variables. None starts with two hex digits, as percent-encoding does.
const HAPROXY_NAMES: &str = "ci cp fi fp si sp bi bp ID HM HP HPO HQ HU HV ST Ts ms sslc sslv";

/// Our own placeholders, those of error pages, and Caddy's shorthands.
const BRACE_NAMES: &str = "scheme host path query client identity request_id status reason uri url \
    method port hostport remote remote_host remote_port client_ip upstream_hostport ?query";

const BRACE_PREFIXES: &str = "$ http. env. system. time. file. header. query. path. cookie. \
    labels. re. vars. args. args[ err. rp. tls_";

/// All placeholders in `text`, from left to right.
pub(crate) fn find(text: &str, context: Context) -> Vec<Placeholder> {
    let mut found: Vec<Placeholder> = Vec::new();
    for (start, sigil) in text.match_indices(['$', '%', '{', '\\']) {
        if found.last().is_some_and(|last| start < last.range.end) {
            continue;
        }
        let (before, rest) = text.split_at(start);
        // Placeholders are ASCII, so this ends at a character boundary.
        let rest = &rest[..rest.bytes().take(MAX_LENGTH).take_while(u8::is_ascii).count()];
        let matched = match sigil {
            "$" => match_capture(rest, context).or_else(|| match_variable(before, rest, context)),
            "\\" => match_capture(rest, context),
            "%" => match_haproxy(rest).or_else(|| match_envoy(rest)),
            _ => match_go_template(rest).or_else(|| match_braces(before, rest, context)),
        };
        let Some((length, syntax)) = matched else { continue };
        let equivalent =
            if syntax == Syntax::CustomVariable { None } else { equivalent(&rest[..length]) };
        found.push(Placeholder { range: start..start + length, syntax, equivalent });
    }
    found
}

/// The placeholder that corresponds to the nginx variable `name`.
pub(crate) fn nginx_equivalent(name: &str) -> Option<&'static str> {
    if is_lowercase(name) { equivalent(&format!("${name}")) } else { None }
}

/// Whether all of `token` is a listed name, so that it cannot contain part of a credential.
pub(crate) fn is_known(token: &str) -> bool {
    equivalent(token).is_some()
        || token.strip_prefix('$').is_some_and(|name| is_listed(name, NGINX_NAMES, ""))
        || token.strip_prefix('%').is_some_and(|name| is_listed(name, HAPROXY_NAMES, ""))
}

/// Whether `token` expands to the query string without its leading `?`.
pub(crate) fn is_bare_query(token: &str) -> bool {
    ["$args", "$query_string", "%[query]"].iter().any(|bare| bare.eq_ignore_ascii_case(token))
}

/// The length and syntax of a placeholder at the start of a text.
type Match = Option<(usize, Syntax)>;

/// Matches a regex capture (`$1`, `${1}` or `\1`) at the start of `text`, and returns its
/// length.
fn match_capture(text: &str, context: Context) -> Match {
    if !matches!(context, Context::Redirect | Context::Header | Context::Rewrite) {
        return None;
    }
    let length = match &text.as_bytes()[1..] {
        [b'{', b'0'..=b'9', b'}', ..] => 4,
        // In a header, this is more likely a price or a password hash such as `$2y$`.
        [b'0'..=b'9', next, ..] if context == Context::Header && next.is_ascii_alphanumeric() => {
            return None;
        }
        [b'0'..=b'9', ..] => 2,
        _ => return None,
    };
    Some((length, Syntax::Capture))
}

/// Matches an nginx or shell variable such as `$host` at the start of `text`, and returns its
/// length. `before` is the preceding text.
fn match_variable(before: &str, text: &str, context: Context) -> Match {
    let name = leading_word(&text[1..]);
    if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    let length = 1 + name.len();
    // `$is_args$args` is one idiom for the query with its `?`, so it is matched as a whole.
    if let ("is_args", Some(next)) = (name, text[length..].strip_prefix('$'))
        && matches!(leading_word(next), "args" | "query_string")
    {
        return Some((length + 1 + leading_word(next).len(), Syntax::Nginx));
    }
    if nginx_equivalent(name).is_some() || is_listed(name, NGINX_NAMES, NGINX_PREFIXES) {
        return Some((length, Syntax::Nginx));
    }
    let is_suspicious = match context {
        Context::Redirect | Context::Rewrite | Context::File => !is_query_option(before),
        // Tokens and passwords may contain `$` anywhere.
        Context::Header => !before.ends_with(|last: char| last.is_alphanumeric() || last == '$'),
        Context::PathMatch | Context::Literal => false,
    };
    is_suspicious.then_some((length, Syntax::CustomVariable))
}

/// Whether a `$` after `before` starts an OData query option, as in `?$top=10&$skip=20`.
fn is_query_option(before: &str) -> bool {
    before.ends_with(['?', '&'])
}

/// Matches an HAProxy expression (`%[src]`, `%{+Q}` or `%ci`) at the start of `text`, and
/// returns its length.
fn match_haproxy(text: &str) -> Match {
    let length = match text.as_bytes().get(1)? {
        b'[' => text.find(']')? + 1,
        b'{' => text.find('}')? + 1,
        _ => {
            let name = leading_word(&text[1..]);
            is_listed(name, HAPROXY_NAMES, "").then_some(1 + name.len())?
        }
    };
    Some((length, Syntax::Haproxy))
}

/// Matches an Envoy operator (`%NAME%` or `%NAME(args)%`) at the start of `text`, and returns
/// its length. Percent-encoded text is not matched.
fn match_envoy(text: &str) -> Match {
    let name = leading_word(&text[1..]);
    let rest = &text[1 + name.len()..];
    let is_name = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    // Two hex digits after the `%` may be a percent-encoded byte, as in `%CE%`.
    let is_encoding = name.bytes().take(2).all(|byte| byte.is_ascii_hexdigit());
    let arguments = match rest.as_bytes().first()? {
        b'%' if name.len() >= 4 && (!is_encoding || name.contains('_')) => 0,
        b'(' if name.len() >= 3 => rest.find(')')?,
        _ => return None,
    };
    let end = arguments + rest[arguments..].find('%')?;
    // The length includes both percent signs.
    is_name.then_some((name.len() + end + 2, Syntax::Envoy))
}

/// Matches a Go template action such as `{{ .Name }}` at the start of `text`, and returns its
/// length.
fn match_go_template(text: &str) -> Match {
    let (action, _) = text.strip_prefix("{{")?.split_once("}}")?;
    let is_action = [".", "env ", "$"]
        .iter()
        .any(|start| action.trim_start_matches(['-', ' ']).starts_with(start));
    is_action.then_some((action.len() + 4, Syntax::GoTemplate))
}

/// Matches a `{name}` placeholder at the start of `text`, where it would not be expanded, and
/// returns its length. `before` is the preceding text.
fn match_braces(before: &str, text: &str, context: Context) -> Match {
    // The template parser rejects unknown placeholders, and `${` was escaped on purpose.
    if matches!(context, Context::Redirect | Context::Header) || before.ends_with('$') {
        return None;
    }
    let (name, _) = text[1..].split_once('}')?;
    let is_known = !name.contains(' ') && is_listed(name, BRACE_NAMES, BRACE_PREFIXES);
    let is_parameter = matches!(context, Context::PathMatch | Context::Rewrite) && !name.is_empty();
    (is_known || is_parameter).then_some((name.len() + 2, Syntax::Braces))
}

/// The tidegate placeholder for another proxy's `token`, such as `{host}` for `$host`.
fn equivalent(token: &str) -> Option<&'static str> {
    let matches =
        |spellings: &str| spellings.split(' ').any(|spelling| spelling.eq_ignore_ascii_case(token));
    EQUIVALENTS.iter().find(|(_, spellings)| matches(spellings)).map(|(native, _)| *native)
}

/// Whether `name` is one of `names` or starts with one of `prefixes`, both space-separated
/// lists.
fn is_listed(name: &str, names: &str, prefixes: &str) -> bool {
    names.split_whitespace().any(|known| known == name)
        || prefixes.split_whitespace().any(|prefix| name.starts_with(prefix))
}

fn is_lowercase(name: &str) -> bool {
    !name.bytes().any(|byte| byte.is_ascii_uppercase())
}

/// The leading letters, digits and underscores of `text`.
fn leading_word(text: &str) -> &str {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    &text[..text.bytes().take_while(is_word).count()]
}
