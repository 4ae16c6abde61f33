//! Explains a request against a configuration file or a running node.

mod certificate;
mod rule_choice;

use std::sync::Arc;

use serde_json::Value;
use tidegate_admin::api::certificates::names::NameReport;
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::explain::{ExplainRequest, RequestExplanation, UrlScheme};
use tidegate_admin::api::explain_query::ExplainQuery;
use tidegate_admin::api_types::RuleExplanation;
use tidegate_base::common::redact::{MASK, Mask};
use tidegate_config::effective::SecretMask;
use tidegate_config::{OfflinePlan, Plan};
use tidegate_proxy::Snapshot;
use tidegate_proxy::explain::{DryRun, Explanation, explain, select_listener};

use super::cache_explain::CacheExplainer;
use super::key_usage::LimitKeys;
use crate::change::build::offline;
use crate::peers::peer_calls::BucketId;
use crate::services::acme::Acme;
use crate::state::NodeHandles;

/// Serves `tidegate explain` with the running rules.
pub(crate) struct RequestExplainer {
    node: Arc<NodeHandles>,
    limit_keys: Arc<LimitKeys>,
    cache_explainer: Arc<CacheExplainer>,
    acme: Arc<Acme>,
}

/// Explains `request` without a node, and without any network access.
///
/// # Errors
/// The request is malformed or selects no rule, or the rules cannot be built.
pub fn explain_offline(
    config: &OfflinePlan,
    request: &ExplainRequest,
) -> Result<RequestExplanation, CommandError> {
    let (scheme, run) = request.parse()?;
    let explained = offline::with_snapshot(&config.plan, |snapshot| {
        evaluate((&config.plan, snapshot), request.rule.as_deref(), scheme, run)
    });
    let (mut explanation, mask) = explained.map_err(CommandError::Conflict)??;
    if config.plan.cluster.as_ref().is_some_and(|cluster| cluster.shared_config) {
        let note = "the rules in this file are used only until the first `tidegate apply`; \
                    omit --config to use the running rules";
        explanation.notes.push(note.to_owned());
    }
    let notes =
        config.missing.iter().map(|name| format!("{name} is unavailable, and was substituted"));
    explanation.notes.extend(notes);
    mask_response(RequestExplanation { node: None, explanation, cache: None }, &mask)
}

impl RequestExplainer {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        limit_keys: Arc<LimitKeys>,
        cache_explainer: Arc<CacheExplainer>,
        acme: Arc<Acme>,
    ) -> Self {
        RequestExplainer { node, limit_keys, cache_explainer, acme }
    }

    /// Builds the response to `POST /api/v1/explain`.
    pub(crate) async fn explain(
        &self,
        request: ExplainRequest,
    ) -> Result<RequestExplanation, CommandError> {
        let (scheme, run) = request.parse()?;
        let mut run = DryRun { is_live: true, ..run };
        let (mut explanation, mut mask) =
            self.evaluate(request.rule.clone(), scheme, run.clone()).await?;
        let keys: Vec<_> = explanation.limits.iter().filter_map(|row| row.cluster_key).collect();
        // The local table knows only the keys whose requests have reached this node.
        if self.node.cluster.is_some() && !keys.is_empty() {
            let buckets = keys.iter().map(|&(limit, key)| BucketId { limit, key }).collect();
            let responses = self.limit_keys.read_usage(buckets).await;
            for (index, key) in keys.into_iter().enumerate() {
                let used = responses.nodes.iter().filter_map(|node| node.answer.get(index));
                run.cluster_usage.insert(key, used.copied().fold(0.0, f64::max));
            }
            (explanation, mask) = self.evaluate(request.rule, scheme, run.clone()).await?;
            for missing in responses.missing {
                let note =
                    format!("quotas may lack the usage on {}: {}", missing.node, missing.why);
                explanation.notes.push(note);
            }
        }
        if let Some(name) = &run.server_name {
            certificate::add_acme_state(
                &self.acme,
                &self.node.config.snapshot(),
                name,
                &mut explanation,
            )
            .await;
        }
        let cache = self.cache_state(&explanation, &run.head);
        let node = Some(self.node.name.to_string());
        mask_response(RequestExplanation { node, explanation, cache }, &mask)
    }

    /// Builds the response to `POST /api/v1/certificates/show`.
    pub(crate) async fn show_certificate(&self, name: &str) -> NameReport {
        self.acme.diagnose(name, &self.node.config.snapshot().rules).await
    }

    /// Evaluates on another thread, because comparing thousands of routes would delay health checks.
    async fn evaluate(
        &self,
        rule: Option<String>,
        scheme: UrlScheme,
        run: DryRun,
    ) -> Result<(Explanation, SecretMask), CommandError> {
        let (plan, snapshot) = (self.node.config.plan(), self.node.config.snapshot());
        let task = move || evaluate((&plan, &snapshot), rule.as_deref(), scheme, run);
        let result = tokio::task::spawn_blocking(task).await;
        result.map_err(|error| CommandError::Unavailable(error.to_string()))?
    }

    /// The result of `tidegate cache explain`, if the request with this `head` reaches a cache.
    fn cache_state(&self, explanation: &Explanation, head: &str) -> Option<RuleExplanation> {
        let snapshot = self.node.config.snapshot();
        let rule = snapshot.rule(&explanation.rule.as_str().into())?;
        let (http, name) = (rule.http.as_deref()?, explanation.route.as_deref()?);
        let route = http.routes().find(|route| *route.name == *name && route.cache().is_some())?;
        let (method, rest) = head.split_once(' ')?;
        if explanation.backend_target.is_none() || !matches!(method, "GET" | "HEAD") {
            return None;
        }
        let headers = rest.trim_end().lines().skip(1).map(str::to_owned).collect();
        let query = ExplainQuery { url: rest.split(' ').next()?.to_owned(), rule: None, headers };
        query
            .with_request(|request| {
                self.cache_explainer.explain_rule(rule, http, Some(route), &request)
            })
            .ok()
    }
}

/// Selects the rule and runs the data plane's decisions. The caller must apply the returned mask.
fn evaluate(
    (plan, snapshot): (&Plan, &Snapshot),
    rule: Option<&str>,
    scheme: UrlScheme,
    mut run: DryRun,
) -> Result<(Explanation, SecretMask), CommandError> {
    let rule = rule_choice::select(snapshot, rule, scheme, &run)?;
    if run.uses_tls && rule.tls.is_none() && rule.http.is_some() {
        return Err(CommandError::Invalid(format!(
            "the rule {} does not use TLS, so the handshake would fail; use an http:// URL",
            rule.plan.name
        )));
    }
    run.uses_tls |= scheme == UrlScheme::Tcp && rule.tls.is_some();
    let (url_port, listener) = (run.port, select_listener(rule, &run));
    if listener.is_plaintext && run.uses_tls && scheme != UrlScheme::Tcp {
        return Err(CommandError::Invalid(format!(
            "{} is a plaintext listener of the rule {}, so the handshake would fail; use an \
             http:// URL",
            listener.address, rule.plan.name
        )));
    }
    run.uses_tls &= !listener.is_plaintext;
    // If the rule does not listen on the URL's port, assume port forwarding in front of the node.
    let is_translated = listener.address.port() != url_port;
    run.port = listener.address.port();
    let mask = SecretMask::new(plan, &run.head).map_err(CommandError::Conflict)?;
    let mut out = explain(snapshot, rule, run);
    if is_translated && url_port != 0 {
        out.notes
            .push(format!("assumes that port {url_port} is forwarded to {}", listener.address));
    }
    if plan.tracing.is_some() && out.backend_target.is_some() {
        out.notes.push("tracing also sets a new traceparent header".to_owned());
    }
    add_route_files(&mut out, plan);
    mask_request(&mut out, &mask);
    Ok((out, mask))
}

/// Adds the file and line of each route, which the data plane does not know.
fn add_route_files(out: &mut Explanation, plan: &Plan) {
    out.file = out.route.as_ref().and_then(|route| plan.written.route_location(&out.rule, route));
    for candidate in &mut out.candidates {
        candidate.file = plan.written.route_location(&out.rule, &candidate.route);
    }
}

/// Masks the credentials and variables in the parts of the request and in configured values.
fn mask_request(out: &mut Explanation, mask: &SecretMask) {
    for (name, value) in &mut out.backend_headers {
        *value = mask.header(name, value);
    }
    for candidate in &mut out.candidates {
        candidate.why = mask.text(&candidate.why, &["match"]);
    }
    // A note can quote another reading of the path. In lowercase, a JWT is no longer recognized.
    let segments = out.path.as_deref().unwrap_or_default().split(['/', ';']);
    let tokens = Vec::from_iter(segments.filter(|segment| Mask::DEFAULT.url(segment) == MASK));
    for note in &mut out.notes {
        for token in &tokens {
            *note = note.replace(&token.to_lowercase(), MASK);
        }
        *note = Vec::from_iter(note.split('`').map(|part| mask.text(part, &[]))).join("`");
    }
    for (text, keys) in [
        (&mut out.location, &["redirect", "response_headers"][..]),
        (&mut out.backend_target, &["rewrite", "rewrite_prefix"][..]),
        (&mut out.path, &[][..]),
    ] {
        *text = text.as_deref().map(|text| mask.text(text, keys));
    }
}

/// Masks the secret variables in all text.
fn mask_response(
    response: RequestExplanation,
    mask: &SecretMask,
) -> Result<RequestExplanation, CommandError> {
    // A generated route name is also part of notes, and of the names of limits and groups.
    let masked = serde_json::to_value(response).and_then(|mut tree| {
        mask_strings(&mut tree, mask);
        serde_json::from_value(tree)
    });
    masked.map_err(|error| CommandError::Conflict(format!("cannot mask secrets: {error}")))
}

fn mask_strings(value: &mut Value, mask: &SecretMask) {
    match value {
        Value::String(text) => *text = mask.secret_variables(text),
        Value::Array(items) => items.iter_mut().for_each(|item| mask_strings(item, mask)),
        Value::Object(fields) => {
            for (key, field) in fields {
                // These fields contain only fixed labels.
                if !matches!(key.as_str(), "action" | "reason" | "state") {
                    mask_strings(field, mask);
                }
            }
        }
        _ => {}
    }
}
