//! String checks beyond those of the scalar parsers.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use ipnet::IpNet;
use tidegate_base::common::text::is_identifier;
use tidegate_http::compression::MediaTypes;
use tidegate_http::forward::ForwardedHeaders;
use tidegate_http::message::status::LOCAL_ERROR_STATUSES;
use tidegate_http::route::HostPattern;
use tidegate_http::shared_regex::check_value_syntax;
use tidegate_limits::{check_name, parse_short};
use tidegate_net::tls::CipherSuites;

use crate::error::{Problem, quote};
use crate::scalars::address::{parse_endpoint, parse_listen_address};
use crate::scalars::listen_range::parse_listen_range;
use crate::scalars::url::Url;
use crate::scalars::{
    BackendName, ConfigScalar, Size, duration_within, matches_keyword, read_with, unescape,
};

/// Accepts any text that parses as `T`.
pub(crate) fn any<T: ConfigScalar>(text: &str) -> Result<(), Problem> {
    T::read(text).map(drop)
}

/// A listen address for a service whose usual port is `PORT`, which hints suggest.
pub(crate) fn listen_address<const PORT: u16>(text: &str) -> Result<(), Problem> {
    read_with(text, |text| parse_listen_address(text, PORT)).map(drop)
}

/// Like [`listen_address`], but the port may be a range.
pub(crate) fn listen_range<const PORT: u16>(text: &str) -> Result<(), Problem> {
    read_with(text, |text| parse_listen_range(text, PORT)).map(drop)
}

/// The address of a server whose usual port is `PORT`, which hints suggest.
pub(crate) fn server_address<const PORT: u16>(text: &str) -> Result<(), Problem> {
    read_with(text, |text| parse_endpoint(text, PORT)).map(drop)
}

/// The URL of a server. Hints suggest `example`.
pub(crate) fn server_url(text: &str, example: &str) -> Result<(), Problem> {
    read_with(text, |text| Url::parse_with_example(text, example)).map(drop)
}

/// Reads a duration with hints that are valid for a key limited to `range`.
fn read_duration(text: &str, range: RangeInclusive<Duration>) -> Result<Duration, Problem> {
    match text.starts_with(|first: char| first.is_ascii_digit()) {
        true => duration_within(text, range),
        false => Duration::read(text),
    }
}

/// Checks that `text` is a duration of at least `min`.
fn at_least(text: &str, min: Duration) -> Result<(), Problem> {
    if read_duration(text, min..=Duration::MAX)? < min {
        let message = format!("{} is too short", quote(text));
        return Err(Problem::new(message, format!("write at least {}ms", min.as_millis())));
    }
    Ok(())
}

pub(crate) fn timeout(text: &str) -> Result<(), Problem> {
    at_least(text, Duration::from_millis(1))
}

/// Checks `cluster.forget_after`. A user who writes 0 probably wants to turn it off.
pub(crate) fn forget_after(text: &str) -> Result<(), Problem> {
    let hint = "write a duration such as `2m`, or remove the key to keep absent nodes";
    timeout(text).map_err(|problem| Problem::new(problem.message, hint))
}

/// Checks the window of a rate limit, which is a duration or `calendar_month`.
pub(crate) fn window(text: &str) -> Result<(), Problem> {
    if matches_keyword(text.trim(), "calendar_month") {
        return Ok(());
    }
    let Err(problem) = timeout(text) else { return Ok(()) };
    let lowercase = text.to_ascii_lowercase();
    if lowercase.contains("month") || lowercase.contains("calendar") {
        return Err(Problem::new(
            problem.message,
            "write `calendar_month`, or a duration such as `1d`",
        ));
    }
    Err(problem)
}

pub(crate) fn interval(text: &str) -> Result<(), Problem> {
    at_least(text, Duration::from_millis(10))
}

/// Checks a TCP keepalive time against the range that Linux accepts.
pub(crate) fn keepalive_time(text: &str) -> Result<(), Problem> {
    let range = Duration::from_secs(1)..=Duration::from_secs(32_767);
    if !range.contains(&read_duration(text, range.clone())?) {
        let message = format!("{} is out of range for a keepalive time", quote(text));
        return Err(Problem::new(message, "write a duration from `1s` to `9h`"));
    }
    Ok(())
}

/// Like [`keepalive_time`], but also accepts zero, which disables keepalive.
pub(crate) fn keepalive_idle_time(text: &str) -> Result<(), Problem> {
    let duration = read_duration(text, Duration::ZERO..=Duration::MAX);
    if duration.is_ok_and(|duration| duration.is_zero()) { Ok(()) } else { keepalive_time(text) }
}

/// Checks that `text` is a nonzero byte size, as a traffic limit requires.
pub(crate) fn bytes(text: &str) -> Result<(), Problem> {
    let zero = Problem::new(
        "a limit of 0 would block all traffic",
        "write a size above 0, or remove the limit",
    );
    Size::read_within(text, 1..=u64::MAX, zero).map(drop)
}

/// Checks a rule, route or node name: 1 to 128 bytes, printable, without surrounding spaces.
pub(crate) fn name(text: &str) -> Result<(), Problem> {
    let is_allowed = |c: char| !c.is_whitespace() && !c.is_control();
    // Allow spaces, but no characters that would break tables, labels or log lines.
    if text.is_empty() || text.len() > 128 || !text.chars().all(|c| is_allowed(c) || c == ' ') {
        let message = format!("{} is not a valid name", quote(text));
        return Err(Problem::new(message, "write 1 to 128 printable characters"));
    }
    if text.trim() != text {
        let message = format!("{} starts or ends with a space", quote(text));
        return Err(Problem::new(message, "remove the space"));
    }
    Ok(())
}

/// A value of a `Host` field.
pub(crate) fn host(text: &str) -> Result<(), Problem> {
    if text.is_empty() || text.len() > 255 || !text.bytes().all(|b| b.is_ascii_graphic()) {
        let message = format!("{} is not a host name", quote(text));
        return Err(Problem::new(message, "write a name, for example `app.internal`"));
    }
    Ok(())
}

pub(crate) fn non_empty(text: &str) -> Result<(), Problem> {
    if text.is_empty() {
        return Err(Problem::new("the value is empty", "write a value, or remove the key"));
    }
    Ok(())
}

/// A health check payload, which may contain escape sequences.
pub(crate) fn escaped(text: &str) -> Result<(), Problem> {
    non_empty(text)?;
    unescape(text).map(drop)
}

/// The name that a DNS health check queries.
pub(crate) fn query_name(text: &str) -> Result<(), Problem> {
    if text == "." || is_dns_name(text.strip_suffix('.').unwrap_or(text)) {
        return Ok(());
    }
    Err(Problem::new(
        format!("{} is not a DNS name", quote(text)),
        "write an ASCII name such as `example.com`",
    ))
}

/// The name of a user or of a database.
pub(crate) fn account_name(text: &str) -> Result<(), Problem> {
    if text.is_empty() || text.len() > 128 || text.chars().any(char::is_control) {
        let message = format!("{} is not a valid name", quote(text));
        return Err(Problem::new(message, "write 1 to 128 printable characters"));
    }
    Ok(())
}

/// A gRPC service name, including its package.
pub(crate) fn grpc_service(text: &str) -> Result<(), Problem> {
    if text.is_empty() || text.len() > 255 || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let message = format!("{} is not a gRPC service name", quote(text));
        return Err(Problem::new(
            message,
            "write the full name, for example `my.Service`, or remove the key",
        ));
    }
    Ok(())
}

pub(crate) fn path(text: &str) -> Result<(), Problem> {
    non_empty(text)?;
    if text.contains('\0') {
        return Err(Problem::new("a path cannot contain a NUL byte", "write a path"));
    }
    Ok(())
}

pub(crate) fn request_path(text: &str) -> Result<(), Problem> {
    if !text.starts_with('/') || !text.bytes().all(|b| b.is_ascii_graphic()) {
        let message = format!("{} is not a request path", quote(text));
        return Err(Problem::new(
            message,
            "write a path that starts with `/`, for example `/healthz`",
        ));
    }
    Ok(())
}

/// A web origin, as sent in the `Origin` header.
pub(crate) fn origin(text: &str) -> Result<(), Problem> {
    let hint = "write an origin, for example `https://lb.example.com`";
    let url = Url::read(text).map_err(|problem| Problem::new(problem.message, hint))?;
    if url.target != "/" {
        let scheme = if url.tls { "https" } else { "http" };
        let message = format!("{} is not an origin, because it has a path or query", quote(text));
        return Err(Problem::new(message, format!("write `{scheme}://{}`", url.host)));
    }
    Ok(())
}

/// A path or path prefix to match requests against.
pub(crate) fn route_path(text: &str) -> Result<(), Problem> {
    if let Some(end) = text.find(['?', '#']) {
        // The hint repeats the path, so the path must be valid.
        route_path(&text[..end])?;
        let message = format!("{} contains a query or fragment", quote(text));
        let mut hint = format!("write `{}`", &text[..end]);
        if text[end..].starts_with('?') {
            hint += "; to match parameters, add `query: { NAME: VALUE }` to the match";
        }
        return Err(Problem::new(message, hint));
    }
    // `/café` is matched in its percent-encoded form, as browsers send it.
    if text.starts_with('/') && !text.is_ascii() { Ok(()) } else { request_path(text) }
}

/// A route name. `/` and `#` are reserved: commands and metrics use `rule/route`, and `#` numbers a
/// route's groups.
pub(crate) fn route_name(text: &str) -> Result<(), Problem> {
    name(text)?;
    if text.contains(['/', '#']) {
        let message = format!("{} is not a valid route name", quote(text));
        return Err(Problem::new(message, "write it without `/` and `#`"));
    }
    Ok(())
}

/// Checks the name of an upstream or backend, which commands must not mistake for an address or a
/// position.
pub(crate) fn identifier(text: &str) -> Result<(), Problem> {
    if is_identifier(text) {
        return Ok(());
    }
    let hint = match text.contains(':') {
        true => "use a name here; for addresses, write `backends:`",
        false => "write up to 64 letters, digits, `-`, `_` and `.`, starting with a letter",
    };
    Err(Problem::new(format!("{} is not a valid name", quote(text)), hint))
}

/// A request host, exact or `*.example.com`, with an optional port.
pub(crate) fn host_pattern(text: &str) -> Result<(), Problem> {
    let parsed = HostPattern::parse(text).map(drop);
    parsed
        .map_err(|error| Problem::new(error.to_string(), "write `example.com` or `*.example.com`"))
}

/// A status code or class that can have an error page.
pub(crate) fn error_status(text: &str) -> Result<(), Problem> {
    if ["4xx", "5xx"].contains(&text)
        || LOCAL_ERROR_STATUSES.iter().any(|status| status.to_string() == text)
    {
        return Ok(());
    }
    let statuses = LOCAL_ERROR_STATUSES.map(|status| status.to_string()).join(", ");
    let message = format!("{} is not an error status that tidegate generates", quote(text));
    Err(Problem::new(message, format!("write `4xx`, `5xx`, or one of {statuses}")))
}

/// Whether `text` may be a method or the name of a header field (RFC 9110, section 5.6.2).
fn is_token(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

pub(crate) fn method(text: &str) -> Result<(), Problem> {
    if !is_token(text) {
        let message = format!("{} is not an HTTP method", quote(text));
        return Err(Problem::new(message, "write a method, for example `GET`"));
    }
    if text.bytes().any(|byte| byte.is_ascii_lowercase()) {
        let message =
            format!("{} is not an HTTP method, because methods are uppercase", quote(text));
        return Err(Problem::new(message, format!("write `{}`", text.to_ascii_uppercase())));
    }
    Ok(())
}

/// A method that is rejected unless explicitly allowed.
pub(crate) fn opt_in_method(text: &str) -> Result<(), Problem> {
    // Case is checked last, so that its hint never suggests a method that is rejected here.
    let upper = text.to_ascii_uppercase();
    if upper == "CONNECT" {
        let message = "`CONNECT` is not supported, because it would open a tunnel to any host";
        let hint = "remove it, or use a rule with `protocol: tcp` in front of a forward proxy";
        return Err(Problem::new(message, hint));
    }
    if upper != "TRACE" {
        let message = format!("{} is always allowed, and this key only enables TRACE", quote(text));
        let hint = "remove it; to restrict methods, write `match: { method: […] }`";
        return Err(Problem::new(message, hint));
    }
    method(text)
}

/// A header that passes client information to backends.
pub(crate) fn forwarded_header(text: &str) -> Result<(), Problem> {
    let mut disclosure = ForwardedHeaders::NONE;
    if disclosure.enable(text) {
        return Ok(());
    }
    let message = format!("{} is not a supported forwarding header", quote(text));
    let hint = "write X-Forwarded-For, -Proto, -Host or -Port, X-Real-IP, Forwarded or Via; \
                  set other headers with `request_headers:`";
    Err(Problem::new(message, hint))
}

/// A cookie name, to which a number is appended.
pub(crate) fn cookie_name(text: &str) -> Result<(), Problem> {
    if !is_token(text) || text.len() > 64 {
        let message = format!("{} is not a valid cookie name", quote(text));
        return Err(Problem::new(message, "write up to 64 letters, digits, `-` and `_`"));
    }
    Ok(())
}

/// A cookie's `Domain` attribute. A leading dot is accepted.
pub(crate) fn cookie_domain(text: &str) -> Result<(), Problem> {
    if !is_dns_name(text.strip_prefix('.').unwrap_or(text)) {
        let message = format!("{} is not a domain", quote(text));
        return Err(Problem::new(message, "write a DNS name, for example `example.com`"));
    }
    Ok(())
}

/// A cookie's `Path` attribute.
pub(crate) fn cookie_path(text: &str) -> Result<(), Problem> {
    request_path(text)?;
    if text.contains([';', ',']) {
        let message = format!("{} is not a valid cookie path", quote(text));
        return Err(Problem::new(message, "write a path without `;` and `,`"));
    }
    Ok(())
}

/// The name of a header field.
pub(crate) fn header_name(text: &str) -> Result<(), Problem> {
    if !is_token(text) || text.len() > 256 {
        let message = format!("{} is not a valid header name", quote(text));
        return Err(Problem::new(message, "write a name such as `X-Api-Key`"));
    }
    Ok(())
}

/// The value of a header field, or a text that becomes part of one.
pub(crate) fn header_value(text: &str) -> Result<(), Problem> {
    // Do not quote the value: it may be a secret, and errors are logged.
    if let Some((index, c)) = text.chars().enumerate().find(|(_, c)| c.is_control() && *c != '\t') {
        let message = format!(
            "character {} (`{}`) is not allowed in a header value",
            index + 1,
            c.escape_debug()
        );
        return Err(Problem::new(message, "write one line without control characters"));
    }
    Ok(())
}

/// The name of a query parameter, without percent-encoding.
pub(crate) fn parameter_name(text: &str) -> Result<(), Problem> {
    if text.is_empty() || text.len() > 256 || text.chars().any(char::is_control) {
        let message = format!("{} is not a valid parameter name", quote(text));
        return Err(Problem::new(message, "write 1 to 256 bytes without control characters"));
    }
    Ok(())
}

/// The decoded value of a query parameter, which can be any text.
pub(crate) fn parameter_value(_: &str) -> Result<(), Problem> {
    Ok(())
}

/// A regular expression for the value of a header or a query parameter. Validation compiles it later,
/// within the limit on the total size.
pub(crate) fn value_regex(text: &str) -> Result<(), Problem> {
    non_empty(text)?;
    check_value_syntax(text).map_err(|reason| {
        let hint = "write an expression without look-around or backreferences, in single quotes";
        Problem::new(format!("invalid regular expression: {reason}"), hint)
    })
}

/// The size up to which bodies are buffered. Each request in flight can hold that much.
pub(crate) fn body_buffer_size(text: &str) -> Result<(), Problem> {
    let message = format!("{} is out of range for a body buffer", quote(text));
    let out_of_range = Problem::new(message, "write a size up to `64MiB`, or `0` for no buffering");
    Size::read_within(text, 0..=64 << 20, out_of_range).map(drop)
}

/// The realm that browsers show in a password prompt.
pub(crate) fn realm(text: &str) -> Result<(), Problem> {
    if text.is_empty() || !text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        let message = format!("{} is not a valid realm", quote(text));
        return Err(Problem::new(message, "write printable ASCII characters"));
    }
    Ok(())
}

/// As [`header_value`], and not empty.
pub(crate) fn non_empty_header_value(text: &str) -> Result<(), Problem> {
    non_empty(text)?;
    header_value(text)
}

/// The header size limit. The minimum fits ordinary requests, and the maximum fits a worker's
/// buffer.
pub(crate) fn header_size(text: &str) -> Result<(), Problem> {
    let message = format!("{} is out of range for the header size limit", quote(text));
    let out_of_range = Problem::new(message, "write a size from `1KiB` to `44KiB`");
    Size::read_within(text, 1 << 10..=44 << 10, out_of_range).map(drop)
}

/// An address that peers can connect to: neither a wildcard address nor port 0.
pub(crate) fn reachable(text: &str) -> Result<(), Problem> {
    let addr = SocketAddr::read(text).map_err(|problem| {
        let hint = "write this node's own address and gossip port, for example `10.0.0.1:9090` or \
                    `[fd00::1]:9090` in quotes";
        Problem::new(problem.message, hint)
    })?;
    if addr.ip().is_unspecified() || addr.port() == 0 {
        let message = format!("{} is not an address that peers can reach", quote(text));
        return Err(Problem::new(message, "write this node's own address and gossip port"));
    }
    Ok(())
}

/// An SNI name, exact or `*.example.com`.
pub(crate) fn sni_pattern(text: &str) -> Result<(), Problem> {
    let invalid = |reason: &str, hint: &str| {
        Err(Problem::new(format!("{} is not a server name: {reason}", quote(text)), hint))
    };
    let unbracketed = text.trim_start_matches('[').trim_end_matches(']');
    if unbracketed.parse::<IpAddr>().is_ok() {
        return invalid("SNI cannot contain an IP address", "write a DNS name");
    }
    let name = text.strip_prefix("*.").unwrap_or(text);
    if name.contains('*') {
        let hint = "write a name, or a wildcard such as `*.example.com`";
        return invalid("`*` must be the entire first label", hint);
    }
    if !is_dns_name(name) {
        return invalid("it is not a DNS name", "write a name, for example `www.example.com`");
    }
    Ok(())
}

/// A TLS server name: a DNS name or an IP address.
pub(crate) fn tls_name(text: &str) -> Result<(), Problem> {
    if text.parse::<IpAddr>().is_ok() || is_dns_name(text) {
        return Ok(());
    }
    let message = format!("{} is neither a DNS name nor an IP address", quote(text));
    Err(Problem::new(
        message,
        "write the name in the backend's certificate, for example `app.internal`",
    ))
}

/// A name that may be in a certificate; underscores occur in practice and do no harm.
pub(super) fn is_dns_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    text.len() <= 253
        && !text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
        && text.split('.').all(|label| {
            (1..=63).contains(&label.len())
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(is_allowed)
        })
}

pub(crate) fn tls_version(text: &str) -> Result<(), Problem> {
    let hint = "write \"1.2\" or \"1.3\"";
    match text {
        "1.2" | "1.3" => Ok(()),
        "1.0" | "1.1" | "1" => {
            let message = format!("TLS {text} is insecure and not supported");
            Err(Problem::new(message, hint))
        }
        _ => Err(Problem::new(format!("{} is not a TLS version", quote(text)), hint)),
    }
}

pub(crate) fn cipher_suite(text: &str) -> Result<(), Problem> {
    if CipherSuites::is_supported(text) {
        return Ok(());
    }
    let hint = if text.contains([':', ',', ' ']) {
        "write a list with one suite per item".to_owned()
    } else {
        format!("use one of: {}", CipherSuites::supported_names().join(", "))
    };
    Err(Problem::new(format!("{} is not a supported cipher suite", quote(text)), hint))
}

/// Checks one ALPN protocol name, and rejects several names that were written as one string.
pub(crate) fn application_protocol(text: &str) -> Result<(), Problem> {
    if text.is_empty() || text.len() > 255 {
        let message = format!("{} is not an ALPN protocol name", quote(text));
        return Err(Problem::new(message, "write 1 to 255 bytes, for example `http/1.1`"));
    }
    let names: Vec<&str> = text.split([',', ' ']).filter(|name| !name.is_empty()).collect();
    if names.is_empty() {
        // Text that consists only of separators gets the error for an empty name.
        return application_protocol("");
    }
    if names.len() != 1 {
        let message =
            format!("{} is read as one protocol name, which no client offers", quote(text));
        return Err(Problem::new(message, format!("write `[{}]`", names.join(", "))));
    }
    Ok(())
}

/// Checks an `access.deny` entry. Rejects a bare `0.0.0.0` or `::`, which matches no client.
pub(crate) fn denied_network(text: &str) -> Result<(), Problem> {
    let network = IpNet::read(text)?;
    if network.addr().is_unspecified() && network.prefix_len() == network.max_prefix_len() {
        let message = format!("{} matches no client", quote(text));
        return Err(Problem::new(
            message,
            format!("write `{}/0` to deny all clients", network.addr()),
        ));
    }
    Ok(())
}

/// The identity that an authorization rule applies to.
pub(crate) fn identity(text: &str) -> Result<(), Problem> {
    non_empty(text)?;
    check_name(text).map_err(|error| Problem::new(error.to_string(), error.remedy()))
}

/// Checks an authorization rule in the short form `IDENTITY-allow-BACKEND` or
/// `IDENTITY-deny-BACKEND`.
pub(crate) fn short_permission(text: &str) -> Result<(), Problem> {
    let rule =
        parse_short(text).map_err(|error| Problem::new(error.to_string(), error.remedy()))?;
    rule.backend.map_or(Ok(()), |backend| any::<BackendName>(&backend.to_string()))
}

pub(crate) fn log_level(text: &str) -> Result<(), Problem> {
    let parsed = tracing_subscriber::EnvFilter::builder().parse(text);
    // The filter parser treats a single unknown word as a target, but it is likely a mistyped
    // level.
    let is_single_word = !text.contains(['=', ',', '[']);
    let levels = ["off", "error", "warn", "info", "debug", "trace"];
    let is_level = levels.iter().any(|level| text.eq_ignore_ascii_case(level));
    if text.is_empty() || parsed.is_err() || (is_single_word && !is_level) {
        let message = format!("{} is not a log level", quote(text));
        let hint = "write error, warn, info, debug or trace, or `tidegate::cluster=debug,info`";
        return Err(Problem::new(message, hint));
    }
    Ok(())
}

pub(crate) fn media_type(text: &str) -> Result<(), Problem> {
    MediaTypes::validate_pattern(text).map_err(|error| {
        let hint = "write it without parameters; a `*` stands for any text: `text/html`, `text/*`";
        Problem::new(format!("{} {error}", quote(text)), hint)
    })
}
