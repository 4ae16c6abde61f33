//! Streams the overview as server-sent events (HTML standard, section 9.2): a full snapshot first,
//! then only changes. The time series follow in a separate message, so that an unresponsive node
//! does not delay the rest.
//!
//! ```text
//! data: {"now": 1798000000, "backends": [{…}, {…}], …}                 snapshot and current time
//! data: {"history": {…}}                                               time series
//! data: {"backends": {"1": {"active": 7}}}                             one field of row 1
//! data: {"bans": [{…}]}                                                a list whose length changed
//! ```

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Instant;

use futures_util::stream::{Stream, unfold};
use hyper::body::{Bytes, Frame};
use serde::Serialize;
use serde_json::{Map, Value, json, to_value};
use tidegate_base::common::time;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout_at;

use super::{Overview, history};
use crate::node_api::NodeApi;

/// The reconnection delay for browsers, in milliseconds.
const RETRY_FIELD: &str = "retry: 500\n";

/// Streams the overview until `deadline`. `read_only` is the reason why this client cannot make
/// changes.
pub fn stream(
    api: Arc<dyn NodeApi>,
    read_only: Option<&'static str>,
    deadline: Instant,
) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> {
    let mut overviews = api.subscribe_overview();
    // If another subscriber exists, send the current overview without waiting for the next.
    if *overviews.borrow() != Arc::default() {
        overviews.mark_changed();
    }
    let series_task = tokio::spawn(async move { history_json(&*api).await });
    let initial_state =
        Subscriber { overviews, last_sent: None, pending_series: Some(series_task) };
    unfold(initial_state, move |mut subscriber| async move {
        // End the stream cleanly, so that the browser reconnects.
        let text = timeout_at(deadline.into(), subscriber.next_message(read_only)).await.ok()??;
        Some((Ok(Frame::data(Bytes::from(text))), subscriber))
    })
}

struct Subscriber {
    overviews: watch::Receiver<Arc<Overview>>,
    /// The last overview that was sent.
    last_sent: Option<Overview>,
    /// The pending time series; `None` once they have been sent.
    pending_series: Option<JoinHandle<Value>>,
}

impl Subscriber {
    /// Waits for the next server-sent event. The first is a full snapshot. Later events have either
    /// the changes to the overview or, once, the time series. Returns `None` if the node has
    /// stopped.
    async fn next_message(&mut self, read_only: Option<&'static str>) -> Option<String> {
        tokio::select! {
            series = wait_for_series(&mut self.pending_series), if self.last_sent.is_some() => {
                self.pending_series = None;
                return Some(encode_message([("history".to_owned(), series)].into_iter().collect()));
            }
            changed = self.overviews.changed() => changed.ok()?,
        }
        let next = Overview::clone(&self.overviews.borrow_and_update());
        let read_only = read_only.map(str::to_owned);
        let next = Overview { read_only, ..next }.without_relative_times();
        let text = match &self.last_sent {
            Some(last_sent) => encode_message(diff_overview(last_sent, &next)),
            None => {
                let mut snapshot = to_object(&next);
                snapshot.insert("now".to_owned(), (time::unix_ms() / 1000).into());
                RETRY_FIELD.to_owned() + &encode_message(snapshot)
            }
        };
        self.last_sent = Some(next);
        Some(text)
    }
}

/// Waits for the time series. Stays pending if they have already been sent.
async fn wait_for_series(pending_series: &mut Option<JoinHandle<Value>>) -> Value {
    match pending_series {
        Some(task) => task.await.unwrap_or_default(),
        None => pending().await,
    }
}

/// Encodes `update` as a server-sent event. Compact JSON has no newlines, so it fits on one line.
fn encode_message(update: Map<String, Value>) -> String {
    format!("data: {}\n\n", Value::from(update))
}

/// The parts of `new` that differ from `old`.
fn diff_overview(old: &Overview, new: &Overview) -> Map<String, Value> {
    let parts = [
        ("node", diff_value(&old.node, &new.node)),
        ("version", diff_value(&old.version, &new.version)),
        ("read_only", diff_value(&old.read_only, &new.read_only)),
        ("verdict", diff_value(&old.verdict, &new.verdict)),
        ("rules", diff_rows(&old.rules, &new.rules)),
        ("backends", diff_rows(&old.backends, &new.backends)),
        ("upstreams", diff_rows(&old.upstreams, &new.upstreams)),
        ("limits", diff_rows(&old.limits, &new.limits)),
        ("clients", diff_rows(&old.clients, &new.clients)),
        ("nodes", diff_rows(&old.nodes, &new.nodes)),
        ("bans", diff_rows(&old.bans, &new.bans)),
        ("certificates", diff_rows(&old.certificates, &new.certificates)),
        ("acme", diff_value(&old.acme, &new.acme)),
        ("acme_certificates", diff_rows(&old.acme_certificates, &new.acme_certificates)),
    ];
    parts.into_iter().filter_map(|(name, changed)| Some((name.to_owned(), changed?))).collect()
}

fn diff_value<T: PartialEq + Serialize>(old: &T, new: &T) -> Option<Value> {
    (old != new).then(|| to_value(new).unwrap_or_default())
}

/// The changed fields by row index, or the whole list if its length changed.
fn diff_rows<T: PartialEq + Serialize>(old: &[T], new: &[T]) -> Option<Value> {
    if old.len() != new.len() {
        return to_value(new).ok();
    }
    let mut changed = Map::new();
    for (index, (old_row, new_row)) in old.iter().zip(new).enumerate() {
        if old_row == new_row {
            continue;
        }
        let old_fields = to_object(old_row);
        let mut fields = to_object(new_row);
        // Clients merge the fields into their row, so an omitted field must be cleared explicitly.
        for name in old_fields.keys() {
            fields.entry(name.as_str()).or_insert(Value::Null);
        }
        fields.retain(|name, value| old_fields.get(name) != Some(value));
        changed.insert(index.to_string(), Value::from(fields));
    }
    if changed.is_empty() { None } else { Some(Value::Object(changed)) }
}

/// Serializes a struct to a JSON object.
fn to_object(value: &impl Serialize) -> Map<String, Value> {
    match to_value(value) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    }
}

async fn history_json(api: &dyn NodeApi) -> Value {
    let series = api.overview_series().await;
    json!({ "step_ms": history::STEP_MS, "length": history::MAX_STEPS, "series": series })
}

/// Waits for the next overview.
pub async fn next_overview(mut overviews: watch::Receiver<Arc<Overview>>) -> Option<Arc<Overview>> {
    overviews.changed().await.ok()?;
    let next = Arc::clone(&overviews.borrow_and_update());
    Some(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::{BackendRow, NodeRow, RuleRow};

    fn overview() -> Overview {
        let backend =
            |address: &str| BackendRow { address: address.into(), ..BackendRow::default() };
        let backends = ["a", "b", "c"].map(backend).into();
        let node = NodeRow { name: "n1".into(), since: 5.0, ..NodeRow::default() };
        Overview { node: "n1".into(), backends, nodes: vec![node], ..Overview::default() }
    }

    #[test]
    fn sends_only_changes() {
        let old = overview().without_relative_times();
        let mut next = overview();
        (next.nodes[0].since_s, next.backends[0].since_s) = (7.0, Some(3.0));
        assert_eq!(
            diff_overview(&old, &next.clone().without_relative_times()),
            Map::new(),
            "elapsed time is not a change"
        );

        (next.backends[1].active, next.verdict.text) = (7, "well".into());
        let next = next.without_relative_times();
        let mut update = Value::from(diff_overview(&old, &next));
        assert_eq!(update["verdict"].take()["text"], "well");
        assert_eq!(update, json!({ "verdict": null, "backends": { "1": { "active": 7 } } }));

        let mut fewer = next.clone();
        fewer.backends.truncate(1);
        assert_eq!(diff_overview(&next, &fewer)["backends"].as_array().map(Vec::len), Some(1));
    }

    #[test]
    fn omitted_field_is_sent_as_null() {
        let dropping = RuleRow { dropped: Some(5.0), ..RuleRow::default() };
        let update = diff_rows(&[dropping], &[RuleRow::default()]);
        assert_eq!(update, Some(json!({ "0": { "dropped": null } })));
    }
}
