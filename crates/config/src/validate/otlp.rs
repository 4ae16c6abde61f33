//! Validation of `tracing:`. The `OTEL_*` variables supply the settings that the file leaves out.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use tidegate_base::common::text::percent::percent_decode;
use tidegate_cluster::ClusterPlan;
use tidegate_http::headers::trace_context::Sampler;
use tidegate_http::message::field_name::Role;
use tidegate_proxy::otlp::{ExportPlan, ExportProtocol, SecretValues, TracingPlan};

use super::Diagnostics;
use super::cluster::host_name;
use super::tls::originate;
use crate::error::Problem;
use crate::file::{BackendTls, OtlpProtocol, SamplingTrust, Tracing};
use crate::scalars::url::Url;

const HTTP_PATH: &str = "/v1/traces";
const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Looks up environment variables. Errors never quote their values, which may be secret.
struct Variables<'a>(&'a dyn Fn(&str) -> Option<String>);

/// Builds the settings for sampling and exporting spans. Returns `None` if the environment disables
/// tracing, or after reporting an error.
pub(super) fn plan(
    section: &Tracing,
    cluster: Option<&ClusterPlan>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<TracingPlan>> {
    let variables = Variables(&|name| std::env::var(name).ok());
    for (name, value) in [("OTEL_SDK_DISABLED", "true"), ("OTEL_TRACES_EXPORTER", "none")] {
        if variables.equals(name, value) {
            let message = format!("is disabled by `{name}={value}`");
            diagnostics.warn("tracing", message, "unset the variable to export spans");
            return None;
        }
    }
    let mut export = export_plan(section, &variables)
        .map_err(|problem| diagnostics.error("tracing", problem.message, problem.hint))
        .ok()?;
    let instance = cluster.map_or_else(host_name, |cluster| cluster.node_name.to_string());
    export.resource.entry("service.instance.id".to_owned()).or_insert(instance);
    let is_https = export.url.scheme_str() == Some("https");
    if section.tls.as_ref().is_some_and(|tls| tls.enabled != is_https) {
        let hint = "use `https://` with TLS enabled, or `http://` without `tls`";
        diagnostics.error("tracing.tls", "conflicts with the scheme of the endpoint", hint);
    } else if is_https {
        let tls: BackendTls = section.tls.clone().unwrap_or_default();
        let tls = originate::plan(&tls, "tracing.tls", diagnostics)?;
        originate::check_setup(&tls, &export.server, "tracing.tls", diagnostics);
        export.tls = Some(tls);
    }
    let trusts_all = matches!(section.trust, SamplingTrust::All);
    Some(Arc::new(TracingPlan { sampler: Sampler { ratio: section.sample.0, trusts_all }, export }))
}

/// Builds the plan without its TLS settings.
fn export_plan(section: &Tracing, variables: &Variables<'_>) -> Result<ExportPlan, Problem> {
    let name = variables.exporter_name("PROTOCOL");
    let value = variables.get(&name).map(|value| value.to_ascii_lowercase());
    let protocol = match (&section.protocol, value.as_deref()) {
        (Some(OtlpProtocol::Http), _) | (None, None | Some("http/protobuf")) => {
            ExportProtocol::Http
        }
        (Some(OtlpProtocol::Grpc), _) | (None, Some("grpc")) => ExportProtocol::Grpc,
        (None, Some(_)) => return Err(invalid(&name, "set it to `http/protobuf` or `grpc`")),
    };
    let url = request_url(section, protocol, variables)?;
    let invalid_url =
        |_| Problem::new("the endpoint is not a valid URL", "percent-encode its path");
    Ok(ExportPlan {
        url: http::Uri::try_from(url.origin() + &url.target).map_err(invalid_url)?,
        server: url.endpoint,
        protocol,
        tls: None,
        headers: headers(section, variables)?,
        timeout: section.timeout.0,
        resource: resource(section, variables)?,
        secret_values: SecretValues::default(),
    })
}

/// Returns the URL to which spans are sent. The endpoint comes from the file, or else from the
/// environment, and defaults to the standard OTLP port on localhost.
fn request_url(
    section: &Tracing,
    protocol: ExportProtocol,
    variables: &Variables<'_>,
) -> Result<Url, Problem> {
    // Over HTTP, the standard path is appended only to a base URL: a configured endpoint without a
    // path, or one that does not come from the variable specific to traces.
    let (mut url, is_base) = match &section.endpoint {
        Some(url) => (url.0.clone(), url.0.target.split('?').next() == Some("/")),
        None => {
            let name = variables.exporter_name("ENDPOINT");
            let port = if protocol == ExportProtocol::Grpc { 4317 } else { 4318 };
            let mut text =
                variables.get(&name).unwrap_or_else(|| format!("http://localhost:{port}"));
            if protocol == ExportProtocol::Grpc && !text.contains("://") {
                let is_insecure = variables.equals(&variables.exporter_name("INSECURE"), "true");
                text.insert_str(0, if is_insecure { "http://" } else { "https://" });
            }
            let hint = "set it to an `http://` or `https://` URL without credentials";
            (text.parse().map_err(|_| invalid(&name, hint))?, !name.contains("_TRACES_"))
        }
    };
    let (path, query) = url.target.split_at(url.target.find('?').unwrap_or(url.target.len()));
    url.target = match protocol {
        ExportProtocol::Http if is_base => [path.trim_end_matches('/'), HTTP_PATH, query].concat(),
        ExportProtocol::Http => return Ok(url),
        ExportProtocol::Grpc if url.target == "/" => GRPC_PATH.to_owned(),
        ExportProtocol::Grpc => {
            let hint = "remove the path, or write `protocol: http`";
            return Err(Problem::new("a gRPC endpoint cannot have a path", hint));
        }
    };
    Ok(url)
}

/// Builds the headers of export requests, from the `headers` setting or else from the environment.
/// The two are never merged, because the variable's credentials may be meant for another collector.
fn headers(section: &Tracing, variables: &Variables<'_>) -> Result<HeaderMap, Problem> {
    let variable = variables.exporter_name("HEADERS");
    let (source, pairs) = match section.headers.clone() {
        Some(written) => {
            let pairs = written.into_iter().filter_map(|(name, value)| Some((name, value?)));
            ("headers", BTreeMap::from_iter(pairs))
        }
        None => (&*variable, variables.pairs(&variable)?),
    };
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        let (Ok(name), Ok(mut value)) = (name.parse::<HeaderName>(), value.parse::<HeaderValue>())
        else {
            return Err(invalid(source, "use valid header names, and no control characters"));
        };
        let role = Role::of(name.as_str());
        if role.is_connection_specific()
            || matches!(role, Role::Host | Role::Te)
            || name.as_str().starts_with("content-")
        {
            return Err(invalid(source, &format!("remove `{name}`, which tidegate controls")));
        }
        value.set_sensitive(true);
        headers.try_insert(name, value).map_err(|_| invalid(source, "use fewer headers"))?;
    }
    Ok(headers)
}

/// Builds the OpenTelemetry resource attributes. For the service name, the file takes precedence
/// over `OTEL_SERVICE_NAME`, and that variable over `OTEL_RESOURCE_ATTRIBUTES`.
fn resource(
    section: &Tracing,
    variables: &Variables<'_>,
) -> Result<BTreeMap<String, String>, Problem> {
    let mut resource = variables.pairs("OTEL_RESOURCE_ATTRIBUTES")?;
    let name = section.service_name.clone().or_else(|| variables.get("OTEL_SERVICE_NAME"));
    resource.extend(name.map(|name| ("service.name".to_owned(), name)));
    let defaults = [("service.name", "tidegate"), ("service.version", env!("CARGO_PKG_VERSION"))];
    for (key, value) in defaults {
        resource.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
    Ok(resource)
}

fn invalid(name: &str, hint: &str) -> Problem {
    Problem::new(format!("`{name}` is invalid"), hint)
}

/// Parses `name=value`, in which both parts are percent-encoded UTF-8.
fn decode_pair(pair: &str) -> Option<(String, String)> {
    let (key, value) = pair.split_once('=')?;
    if key.trim().is_empty() {
        return None;
    }
    let key = String::from_utf8(percent_decode(key.trim().as_bytes()).into()).ok()?;
    let value = String::from_utf8(percent_decode(value.trim().as_bytes()).into()).ok()?;
    Some((key, value))
}

impl Variables<'_> {
    /// Returns the trimmed value of the variable `name`. An empty variable counts as unset.
    fn get(&self, name: &str) -> Option<String> {
        (self.0)(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Whether the variable `name` has `value`. OpenTelemetry ignores case in booleans and enum
    /// values.
    fn equals(&self, name: &str, value: &str) -> bool {
        self.get(name).is_some_and(|actual| actual.eq_ignore_ascii_case(value))
    }

    /// The name of the variable for an exporter `setting`. The form for traces takes precedence.
    fn exporter_name(&self, setting: &str) -> String {
        let name = format!("OTEL_EXPORTER_OTLP_TRACES_{setting}");
        if self.get(&name).is_some() { name } else { format!("OTEL_EXPORTER_OTLP_{setting}") }
    }

    /// Reads a percent-encoded list of the form `a=1,b=2`.
    fn pairs(&self, name: &str) -> Result<BTreeMap<String, String>, Problem> {
        let list = self.get(name).unwrap_or_default();
        let mut pairs = BTreeMap::new();
        for pair in list.split(',') {
            if pair.trim().is_empty() {
                continue;
            }
            let Some((key, value)) = decode_pair(pair) else {
                return Err(invalid(name, "write `name=value` pairs that are separated by commas"));
            };
            pairs.insert(key, value);
        }
        Ok(pairs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::Scalar;

    /// `assignments` are separated by spaces, and `*` stands for `OTEL_EXPORTER_OTLP_`.
    fn export(endpoint: &str, assignments: &str) -> Result<ExportPlan, String> {
        let section = Tracing { endpoint: endpoint.parse().ok().map(Scalar), ..Tracing::default() };
        let assignments = assignments.replace('*', "OTEL_EXPORTER_OTLP_");
        let values = BTreeMap::from_iter(assignments.split(' ').filter_map(|a| a.split_once('=')));
        let lookup = |name: &str| values.get(name).map(|value| (*value).to_owned());
        export_plan(&section, &Variables(&lookup)).map_err(|problem| problem.to_string())
    }

    #[test]
    fn most_specific_endpoint_applies() {
        for (endpoint, assignments, expected) in [
            ("", "*ENDPOINT=", "http://localhost:4318/v1/traces"),
            ("", "*PROTOCOL=grpc", &format!("http://localhost:4317{GRPC_PATH}")),
            ("", "*ENDPOINT=https://a/otlp/", "https://a/otlp/v1/traces"),
            ("", "*ENDPOINT=http://a *TRACES_ENDPOINT=http://b", "http://b/"),
            ("http://c?k=1", "*TRACES_ENDPOINT=http://b", "http://c/v1/traces?k=1"),
            ("http://c/spans", "", "http://c/spans"),
        ] {
            assert_eq!(export(endpoint, assignments).unwrap().url.to_string(), expected);
        }
    }

    #[test]
    fn protocol_variable_is_case_insensitive() {
        assert_eq!(export("", "*PROTOCOL=GRPC").unwrap().protocol, ExportProtocol::Grpc);
        assert_eq!(export("", "*PROTOCOL=HTTP/Protobuf").unwrap().protocol, ExportProtocol::Http);
    }

    #[test]
    fn grpc_endpoint_without_a_scheme_uses_tls_unless_it_is_insecure() {
        for (assignments, scheme) in [
            ("*ENDPOINT=a:4317", "https"),
            ("*ENDPOINT=a:4317 *INSECURE=TRUE", "http"),
            ("*ENDPOINT=a:4317 *TRACES_INSECURE=true", "http"),
            ("*ENDPOINT=a:4317 *INSECURE=true *TRACES_INSECURE=false", "https"),
            ("*ENDPOINT=https://a:4317 *INSECURE=true", "https"),
            ("*ENDPOINT=http://a:4317 *INSECURE=false", "http"),
        ] {
            let url = export("", &format!("*PROTOCOL=grpc {assignments}")).unwrap().url;
            assert_eq!(url.to_string(), format!("{scheme}://a:4317{GRPC_PATH}"), "{assignments}");
        }
    }

    #[test]
    fn configured_headers_replace_the_variable() {
        for (value, names) in [("a=1", &["b"][..]), ("invalid", &["b"]), ("a=1", &[])] {
            let written = names.iter().map(|name| ((*name).to_owned(), Some("2".to_owned())));
            let section = Tracing { headers: Some(written.collect()), ..Tracing::default() };
            let sent = headers(&section, &Variables(&|_| Some(value.to_owned()))).unwrap();
            assert_eq!(Vec::from_iter(sent.keys().map(HeaderName::as_str)), names);
        }
        assert_eq!(export("", "*HEADERS=a=1").unwrap().headers["a"], "1");
    }

    #[test]
    fn invalid_variables_are_named_but_not_quoted() {
        for assignment in [
            "*ENDPOINT=hunter2",
            "*PROTOCOL=hunter2",
            "*HEADERS=hunter2",
            "*HEADERS=a=hunter2%0a",
            "*TRACES_HEADERS=Content-Length=hunter2",
            "OTEL_RESOURCE_ATTRIBUTES=a=hunter2%ff",
        ] {
            let error = export("", assignment).unwrap_err();
            assert!(error.contains("`OTEL_") && !error.contains("hunter2"), "{error}");
        }
    }
}
