//! `server`, `server-template` and `default-server` lines.

use serde_json::Value;

use super::section::{Globals, Section};
use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;
use crate::values::{self, Names};
use crate::yaml;

/// Options with one argument that only tune HAProxy, or that `sticky` and DNS resolution replace.
/// `differences` has the notes for those that are not harmless.
const IGNORED_OPTIONS: &str = "cookie id guid resolvers resolve-* init-addr pool-* max-reuse ciphers \
    ciphersuites minconn maxqueue downinter on-error tcp-ut";
const IGNORED_FLAGS: &str =
    "check-send-proxy no-sslv3 no-tlsv10 no-tlsv11 no-tls-tickets no-ssl-reuse force-tlsv12 tfo";

/// The options of a `server` line, by the place where tidegate expects them.
#[derive(Clone, Default)]
pub(super) struct Server {
    pub(super) backend: Value,
    tls: Value,
    pub(super) check: Value,
    pub(super) pool: Value,
    pub(super) route: Value,
    is_tls: bool,
    pub(super) is_checked: bool,
    is_disabled: bool,
    pub(super) is_observed: bool,
    /// The last of `check-ssl` and `no-check-ssl`.
    has_tls_check: Option<bool>,
    /// Whether `http-check` or `tcp-check` selects a port.
    has_check_port: bool,
    verify_host: Option<String>,
    /// The expression of `sni`.
    sni: Option<String>,
    check_sni: Option<String>,
}

/// Whether a `server` line has no port, or an offset from the port to which the client connected.
pub(super) fn uses_client_port(line: &Directive) -> bool {
    line.peek().get(1).is_some_and(|address| relative_address(address).is_some())
}

/// Whether a `server` line uses the port to which the client connected, without an offset.
pub(super) fn keeps_client_port(line: &Directive) -> bool {
    line.peek().get(1).is_some_and(|address| matches!(relative_address(address), Some((_, 0))))
}

/// Translates the `server` lines of a section, each with the `default-server` options before it. An
/// untranslatable server is reported and omitted. Fails if that leaves no server, or if a
/// `default-server` line cannot be translated.
pub(super) fn translate<'a>(
    section: &Section<'a>,
    globals: &Globals<'_>,
    client_port: Option<u16>,
    output: &mut Output,
) -> Result<Vec<(&'a Directive, Server)>, Finding> {
    let has_check_port = section
        .lines
        .iter()
        .any(|line| line.name.ends_with("-check connect") && line.peek().contains(&"port"));
    let mut defaults = Server { has_check_port, ..Server::default() };
    if globals.words("ssl-server-verify") == ["none"] {
        defaults.tls["insecure_skip_verify"] = true.into();
    }
    let mut names = Names::default();
    let mut servers = Vec::new();
    let mut failure = None;
    for &line in section.lines.iter().filter(|line| is_listed("server* default-server", &line.name))
    {
        let mut server = defaults.clone();
        let result = match (line.name.as_str(), &line.words()[..]) {
            ("default-server", options) => {
                defaults.apply(options, line, globals)?;
                continue;
            }
            ("server", [name, address, options @ ..])
            | ("server-template", [name, _, address, options @ ..]) => {
                server.backend["name"] = names.unique(name, "server").into();
                server
                    .apply(options, line, globals)
                    .and_then(|()| server.complete(address, client_port, line))
            }
            _ => Err(line.unsupported("backends")),
        };
        match result {
            Ok(()) => {
                server.report_differences(line, output);
                servers.push((line, server));
            }
            Err(finding) => {
                output.report(finding.clone());
                failure = Some(finding);
            }
        }
    }
    match failure {
        Some(finding) if servers.is_empty() => Err(finding),
        _ => Ok(servers),
    }
}

impl Server {
    /// Applies the options of a `server` or `default-server` line. Fails at the first option that
    /// cannot be translated.
    fn apply(
        &mut self,
        options: &[&str],
        line: &Directive,
        globals: &Globals<'_>,
    ) -> Result<(), Finding> {
        let mut options = options.iter().copied();
        while let Some(option) = options.next() {
            match option {
                "check" | "no-check" => self.is_checked = option == "check",
                "ssl" | "no-ssl" => self.is_tls = option == "ssl",
                "disabled" | "enabled" => self.is_disabled = option == "disabled",
                "backup" => self.backend["backup"] = true.into(),
                "check-ssl" | "no-check-ssl" => self.has_tls_check = Some(option == "check-ssl"),
                "no-verifyhost" => self.verify_host = None,
                "send-proxy" => self.route["proxy_protocol"]["send"] = "v1".into(),
                "send-proxy-v2" => self.route["proxy_protocol"]["send"] = "v2".into(),
                _ if is_listed(IGNORED_FLAGS, option) => {}
                _ => {
                    if options.next().and_then(|value| self.set(option, value, globals)).is_none() {
                        return Err(line.finding(format_args!("the option `{option}` cannot be translated, so the server is omitted; remove the option")));
                    }
                }
            }
        }
        Ok(())
    }

    /// Applies a server option that takes a value, or returns `None` if it cannot be translated.
    /// Durations without a unit are in milliseconds.
    fn set(&mut self, option: &str, value: &str, globals: &Globals<'_>) -> Option<()> {
        match (option, value) {
            ("weight", _) => self.backend["weight"] = values::number(value)?,
            ("maxconn", "0") => self.backend["max_connections"] = Value::Null,
            ("maxconn", _) => self.backend["max_connections"] = values::number(value)?,
            ("port", _) => self.backend["check_port"] = values::number(value)?,
            ("inter", _) => self.check["interval"] = values::duration(value, 1)?,
            ("fastinter", _) => self.check["fast_interval"] = values::duration(value, 1)?,
            ("observe", "layer4" | "layer7") => self.is_observed = true,
            ("error-limit", _) => self.pool["outlier"]["failures"] = values::number(value)?,
            ("ca-file", "@system-ca") => self.tls["ca"] = Value::Null,
            ("rise" | "fall", _) => self.check[option] = values::number(value)?,
            ("on-marked-down", "shutdown-sessions") => self.check["on_down"] = "reset".into(),
            ("slowstart", _) => self.pool["slow_start"] = values::duration(value, 1)?,
            ("verify", "none" | "required") => {
                self.tls["insecure_skip_verify"] = (value == "none").then_some(true).into()
            }
            ("ca-file", _) => self.tls["ca"] = globals.path("ca-base", value).into(),
            ("crt", _) => self.tls["cert"] = globals.path("crt-base", value).into(),
            ("verifyhost", _) => self.verify_host = Some(value.to_owned()),
            ("sni", _) => self.sni = Some(value.to_owned()),
            ("check-sni", _) => self.check_sni = Some(value.to_owned()),
            ("proto" | "alpn", "h2") => self.route["http"]["backend_protocol"] = "h2".into(),
            ("alpn", "h2,http/1.1") => self.route["http"]["backend_protocol"] = "auto".into(),
            ("alpn" | "check-alpn", "http/1.1") => {}
            ("ssl-min-ver", "TLSv1.0" | "TLSv1.1" | "TLSv1.2") | ("ssl-max-ver", "TLSv1.3") => {}
            _ if is_listed(IGNORED_OPTIONS, option) => {}
            _ => return None,
        }
        Some(())
    }

    /// Returns the name in `sni`, unless it depends on the request.
    fn fixed_sni(&self) -> Option<&str> {
        self.sni.as_ref()?.strip_prefix("str(")?.strip_suffix(')')
    }

    fn report_differences(&self, line: &Directive, output: &mut Output) {
        if self.is_tls && self.sni.is_some() && self.fixed_sni().is_none() {
            output.report(line.finding("the server name cannot depend on the request, so `verifyhost` or the server's host replaces it; write `sni str(NAME)`"));
        } else if [&self.backend["tls"], &self.check["tls"]].iter().any(|tls| {
            tls.is_object() && tls["insecure_skip_verify"].is_null() && tls["server_name"].is_null()
        }) {
            output.report(line.finding("HAProxy checks only the certificate's issuer, but tidegate also checks its name; add `verifyhost NAME`"));
        }
    }

    /// Sets the TLS settings of the traffic and of the check. HAProxy verifies the name that it sends
    /// as SNI, and uses `verifyhost` only without one.
    fn complete_tls(&mut self) {
        let mut tls = self.tls.clone();
        tls["enabled"] = true.into();
        if tls["insecure_skip_verify"] == true {
            yaml::remove(&mut tls, "ca");
        }
        let name = self.fixed_sni().map(str::to_owned).or(self.verify_host.clone());
        let check_name = self.check_sni.clone().or(self.verify_host.clone()).or(name.clone());
        if self.is_tls {
            tls["server_name"] = name.clone().into();
            self.backend["tls"] = tls.clone();
        }
        // On the traffic port, a check inherits each server's own name. `health_check.tls` has only one.
        let is_like_traffic =
            self.is_tls && !self.has_check_port && self.backend["check_port"].is_null();
        let needs_settings =
            if is_like_traffic { check_name != name } else { self.has_tls_check == Some(true) };
        if is_like_traffic && self.has_tls_check == Some(false) {
            self.check["tls"] = false.into();
        } else if needs_settings && self.is_checked {
            tls["server_name"] = check_name.into();
            self.check["tls"] = tls;
        }
    }

    /// Sets the address, and the keys that depend on several options.
    fn complete(
        &mut self,
        address: &str,
        client_port: Option<u16>,
        line: &Directive,
    ) -> Result<(), Finding> {
        let address = address
            .trim_start_matches("ipv4@")
            .trim_start_matches("ipv6@")
            .trim_start_matches("unix@");
        // In HAProxy, a wildcard stands for the address to which the client connected.
        if address.split(':').next() == Some("0.0.0.0") {
            return Err(line.unsupported("backends"));
        }
        if address.starts_with('_') && values::is_host_name(address) {
            self.backend["srv"] = address.into();
        } else if address.starts_with('/') {
            self.backend["address"] = format!("unix:{address}").into();
        } else {
            self.backend["address"] = tcp_address(address, client_port)
                .ok_or_else(|| line.finding("needs a host and a fixed port; write `HOST:PORT`"))?
                .into();
        }
        self.complete_tls();
        if !self.is_checked {
            yaml::remove(&mut self.backend, "check_port");
        }
        if self.is_disabled {
            self.backend["weight"] = 0.into();
        }
        Ok(())
    }
}

/// Splits an address without a fixed port into its host and its offset from the client's port.
fn relative_address(address: &str) -> Option<(&str, i32)> {
    match address.rsplit_once(':') {
        _ if address.starts_with('_') || address.contains('/') => None,
        None => Some((address, 0)),
        Some((host, "")) => Some((host, 0)),
        Some((host, offset)) if offset.starts_with(['+', '-']) => {
            Some((host, offset.parse().ok()?))
        }
        Some(_) => None,
    }
}

fn tcp_address(address: &str, client_port: Option<u16>) -> Option<String> {
    let Some((host, offset)) = relative_address(address) else {
        return values::backend_address(address, None);
    };
    values::backend_address(&format!("{host}:{}", offset.checked_add(client_port?.into())?), None)
}
