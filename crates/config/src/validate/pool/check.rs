//! Validation of health checks.

use tidegate_base::health::{CheckKind, CheckPlan, DatagramCheck, Password};
use tidegate_http::message::field_name::Role;
use tidegate_proxy::upstream::plan::MYSQL_PORT;
use tidegate_proxy::upstream::{BackendPlan, CheckRequest, PoolPlan};

use crate::file::{CheckRole, CheckType, HealthCheck, OnDown};
use crate::scalars::unescape;
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// The default user and database of PostgreSQL.
const POSTGRES: &str = "postgres";
/// The largest UDP payload over IPv4, less a PROXY header without addresses.
const MAX_DATAGRAM_BYTES: usize = 65_507 - 16;

/// Builds the health check plan, and warns about keys that its type ignores.
pub(in crate::validate) fn plan(
    check: &HealthCheck,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> CheckPlan {
    warn_about_unused_keys(check, field_path, diagnostics);
    reject_misplaced_name(check, field_path, diagnostics);
    check_http_request(check, field_path, diagnostics);
    let default_timeout = check.derived_timeout().unwrap_or(CheckPlan::default().timeout);
    CheckPlan {
        kind: check_kind(check, field_path, diagnostics),
        interval: check.interval.0,
        timeout: check.timeout.value().map_or(default_timeout, |timeout| timeout.0),
        rise: check.rise,
        fall: check.fall,
        port: check.port,
    }
}

/// Builds the check of type `dns` or `udp`. [`plan`] reports its errors.
pub(super) fn datagram_check(check: &HealthCheck) -> Option<DatagramCheck> {
    Some(match check.kind {
        CheckType::Dns => DatagramCheck::Dns { name: check.name.clone()? },
        CheckType::Udp if check.send.is_none() && check.expect.is_none() => DatagramCheck::OpenPort,
        CheckType::Udp => {
            DatagramCheck::Exchange { send: bytes(&check.send), expect: bytes(&check.expect) }
        }
        _ => return None,
    })
}

/// The method and the headers of an HTTP check, if it sets either. [`plan`] reports their errors.
pub(super) fn http_request(check: &HealthCheck) -> Option<CheckRequest> {
    if check.kind != CheckType::Http || (check.method.is_none() && check.headers.is_empty()) {
        return None;
    }
    Some(CheckRequest {
        method: check.method.clone().unwrap_or_else(|| "GET".to_owned()),
        headers: check.headers.clone().into_iter().collect(),
    })
}

/// Turns off the default check of a MySQL pool, because only a check that logs in suits MySQL. A
/// pool whose failover depends on a check must name one.
pub(super) fn adapt_to_mysql(
    pool: &mut PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    const HINT: &str = "write `health_check: { type: mysql, user: tidegate }`, and create that user \
                        without a password or privileges: CREATE USER tidegate@'%'";
    let is_mysql = |backend: &&BackendPlan| {
        pool.check_port(&backend.address).unwrap_or(backend.address.port) == MYSQL_PORT
    };
    let mysql_count = pool.backends.iter().filter(is_mysql).count();
    if pool.check.kind != Some(CheckKind::Tcp) || mysql_count == 0 {
        return;
    }
    let field = context.field("health_check");
    // Other backends keep their check, and so do the routes that inherit it.
    let is_optional = !diagnostics.positions.has(&field)
        && mysql_count == pool.backends.len()
        && context.rule.routes.is_empty();
    if !is_optional {
        let message = "a TCP check cannot tell whether MySQL works, and causes a failed login each \
                    time, which keeps this node below `max_connect_errors`";
        diagnostics.warn(&field, message, HINT);
    } else if pool.active_standby || pool.backends.iter().any(|backend| backend.backup) {
        // A stored configuration keeps its TCP check, which completes the handshake.
        let message = "a failover needs a health check, and backends on port 3306 have none by \
                    default, because a MySQL check needs a user";
        diagnostics.unsafe_setting(&field, message, HINT);
    } else {
        pool.check.kind = None;
        let message = "backends on port 3306 have no health check by default, so only clients \
                    notice a failure";
        diagnostics.warn(&field, message, HINT);
    }
}

/// Rejects `name` outside a DNS check. It is probably misindented, and ignoring it would leave the
/// rule or route with its default name.
fn reject_misplaced_name(check: &HealthCheck, field_path: &str, diagnostics: &mut Diagnostics<'_>) {
    if check.name.is_some() && check.kind != CheckType::Dns {
        let hint = "to name the rule, route or upstream, reduce its indentation; otherwise write \
                    `type: dns`, or remove it";
        diagnostics.error(&format!("{field_path}.name"), "is valid only in a DNS check", hint);
    }
}

/// Warns about keys that this type of check ignores.
fn warn_about_unused_keys(
    check: &HealthCheck,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    use CheckType::{Grpc, Http, Mysql, Postgresql, Redis, Tcp, Udp};
    if check.kind == CheckType::None && check.on_down == Some(OnDown::Reset) {
        let message = "has no effect, because health checks are disabled";
        diagnostics.warn(
            &format!("{field_path}.on_down"),
            message,
            "write another `type`, or remove it",
        );
    }
    // Each tuple has the check types that use a key, their description, and the hint.
    let http = (&[Http][..], "an HTTP check", "write `type: http`, or remove it");
    let host = (&[Http, Grpc][..], "an HTTP or gRPC check", "write `type: http`, or remove it");
    let grpc = (&[Grpc][..], "a gRPC check", "write `type: grpc`, or remove it");
    let payload =
        (&[Tcp, Udp][..], "a TCP or UDP check", "write `type: tcp` or `udp`, or remove it");
    let login = "write `type: mysql`, `postgresql` or `redis`, or remove it";
    let user = (&[Mysql, Postgresql, Redis][..], "a database check", login);
    let database =
        (&[Postgresql][..], "a PostgreSQL check", "write `type: postgresql`, or remove it");
    let password = (
        if check.role.is_some() { &[Redis, Mysql][..] } else { &[Redis][..] },
        "a Redis check, or a MySQL check with a `role`",
        "remove it; other MySQL checks use an account without a password, and the PostgreSQL \
         check does not authenticate",
    );
    let primaries = (
        if check.role == Some(CheckRole::Primary) { &[Mysql][..] } else { &[][..] },
        "a MySQL check with `role: primary`",
        "remove it",
    );
    for (key, is_set, (types, description, hint)) in [
        ("allow_multiple_primaries", check.allow_multiple_primaries.is_some(), primaries),
        ("path", check.path.is_some(), http),
        ("host", check.host.is_some(), host),
        ("method", check.method.is_some(), http),
        ("headers", !check.headers.is_empty(), http),
        ("expect_status", check.expect_status.is_some(), http),
        ("expect_body", check.expect_body.is_some(), http),
        ("send", check.send.is_some(), payload),
        ("expect", check.expect.is_some(), payload),
        ("user", check.user.is_some(), user),
        ("password", check.password.is_some(), password),
        ("database", check.database.is_some(), database),
        ("service", check.service.is_some(), grpc),
    ] {
        if is_set && !types.contains(&check.kind) {
            diagnostics.warn(
                &format!("{field_path}.{key}"),
                format!("is used only by {description}"),
                hint,
            );
        }
    }
}

/// Builds the protocol-specific part of a health check, and reports missing keys. Returns
/// `None` for `type: none`.
fn check_kind(
    check: &HealthCheck,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<CheckKind> {
    Some(match check.kind {
        CheckType::None => return None,
        CheckType::Tcp if check.send.is_none() && check.expect.is_none() => CheckKind::Tcp,
        CheckType::Tcp => {
            if check.expect.is_none() {
                let hint = "add `expect: '…'` with text that a healthy response contains";
                diagnostics.error(
                    &format!("{field_path}.send"),
                    "the response would not be checked",
                    hint,
                );
            }
            CheckKind::Exchange { send: bytes(&check.send), expect: bytes(&check.expect) }
        }
        CheckType::Dns | CheckType::Udp => {
            check_datagram_keys(check, field_path, diagnostics);
            // This is a placeholder, because `datagram_check` builds the actual check.
            CheckKind::Exchange { send: Vec::new(), expect: Vec::new() }
        }
        CheckType::Http => CheckKind::Http {
            path: check.path.clone().unwrap_or_else(|| "/".to_owned()),
            host: check.host.clone(),
            expect_status: match &check.expect_status {
                Some(ranges) => {
                    ranges.iter().flatten().flat_map(|range| range.0.0.clone()).collect()
                }
                None => vec![(200, 399)],
            },
            expect_body: check.expect_body.clone(),
        },
        // The pool's role makes this a Patroni check, which evaluates the response itself.
        CheckType::Patroni => CheckKind::Http {
            path: "/primary".to_owned(),
            host: None,
            expect_status: Vec::new(),
            expect_body: None,
        },
        CheckType::Grpc => CheckKind::Grpc {
            service: check.service.clone().unwrap_or_default(),
            host: check.host.clone(),
        },
        CheckType::Mysql => {
            if check.user.is_none() {
                let message = "a MySQL check must log in, or the server blocks this node after \
                            `max_connect_errors` checks";
                let hint = "write `user: tidegate`, and create that user without a password \
                              or privileges: CREATE USER tidegate@'%'";
                diagnostics.error(field_path, message, hint);
            }
            CheckKind::Mysql { user: check.user.clone().unwrap_or_default() }
        }
        CheckType::Postgresql => {
            let user = check.user.clone().unwrap_or_else(|| POSTGRES.to_owned());
            let database = check.database.clone().unwrap_or_else(|| user.clone());
            CheckKind::Postgresql { user, database }
        }
        CheckType::Redis => {
            if check.user.is_some() && check.password.is_none() {
                let hint = "add `password`, or remove `user`";
                diagnostics.error(&format!("{field_path}.user"), "requires a password", hint);
            }
            CheckKind::Redis {
                user: check.user.clone(),
                password: check.password.as_deref().map(Password::new),
            }
        }
    })
}

/// Reports a method or header that an HTTP health check cannot use.
fn check_http_request(check: &HealthCheck, field_path: &str, diagnostics: &mut Diagnostics<'_>) {
    let Some(CheckRequest { method, headers }) = http_request(check) else { return };
    let field = format!("{field_path}.method");
    if method == "CONNECT" {
        diagnostics.error(&field, "CONNECT cannot request a path", "write `GET`, or remove it");
    } else if method == "HEAD" && check.expect_body.is_some() {
        let message = "a response to HEAD has no body, so `expect_body` would never match";
        diagnostics.error(&field, message, "write `GET`, or remove `expect_body`");
    }
    for (name, _) in headers {
        let (field, role) = (format!("{field_path}.headers.{name}"), Role::of(&name));
        if role == Role::Host {
            diagnostics.error(&field, "has a key of its own", "write `host:` next to `headers:`");
        } else if role.is_connection_specific() {
            diagnostics.error(&field, "is a hop-by-hop or framing header", "remove it");
        }
    }
}

/// Reports a DNS check without a name, and payloads that are too large or probably misquoted.
fn check_datagram_keys(check: &HealthCheck, field_path: &str, diagnostics: &mut Diagnostics<'_>) {
    if check.kind == CheckType::Dns {
        let hint = "add `name:` with a name that every backend resolves";
        diagnostics.error_unless_set(field_path, &["name"], "has no name to query", hint);
    }
    for (key, payload) in [("send", &check.send), ("expect", &check.expect)] {
        let field = format!("{field_path}.{key}");
        if bytes(payload).len() > MAX_DATAGRAM_BYTES {
            let hint = format!("write at most {MAX_DATAGRAM_BYTES} bytes");
            diagnostics.error(&field, "does not fit in a datagram", hint);
        }
        // In double quotes, YAML turns `\xff` into a character, which is two bytes in UTF-8.
        if payload.iter().flat_map(|text| text.chars()).any(|c| ('\u{80}'..='\u{ff}').contains(&c))
        {
            let hint = r"write binary data in single quotes, such as '\xff'";
            diagnostics.warn(&field, "has a character that is encoded as two bytes", hint);
        }
    }
}

/// Decodes `send` or `expect`. The schema has already rejected invalid escapes.
fn bytes(text: &Option<String>) -> Vec<u8> {
    text.as_deref().map(|text| unescape(text).unwrap_or_default()).unwrap_or_default()
}
