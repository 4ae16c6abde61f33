//! Queries between nodes, which let any node report on and act on the whole cluster.
//!
//! To add a query, add a variant to [`Query`] and an arm to [`Node::handle_query`], and send it
//! with [`Node::query_all`]. Queries and responses are JSON, so both can gain fields. A response over
//! 1 MiB is rejected, so one that can grow must drop rows itself and report how many.

use std::sync::{Arc, Weak};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::mpsc::Receiver;

use super::admin_view::AdminView;
use super::instance::Node;
use crate::admin::api_types::{FromNodes, NodeAnswer, NodeMissing};
use crate::admin::connections::AboutConnections;
use crate::admin::{NodeApi, View};
use crate::base::time;
use crate::cluster::calls::MOST_ANSWER;
use crate::cluster::{NoAnswer, PeerAnswer, PeerQuestion};

/// Bytes reserved for the envelope around a response.
const ENVELOPE: usize = 1024;

/// A query from a peer. The variant and field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Query {
    /// An admin API view of the node.
    View(View),
    /// The node's report for the overview.
    Overview {
        /// Whether to include the recent time series.
        points: bool,
        /// Whether to include per-backend traffic. Older nodes neither send nor read this field.
        #[serde(default)]
        backends: bool,
    },
    /// The node's events after this cursor.
    Events { after: String },
    /// A connectivity test with the querying node, which has this ID and name.
    Hearing { id: String, name: String },
    /// The node's clock, in Unix milliseconds.
    Time,
    /// The clients that the node's limits reject, for one rule or all rules.
    LimitedClients { rule: Option<String> },
    /// A request to list or close open connections.
    Connections(AboutConnections),
}

/// The response envelope. The variant names are a wire format.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Reply {
    /// The result.
    Answer(Box<RawValue>),
    /// The query failed, with this message.
    Refused(String),
    /// The query comes from a newer version.
    UnknownQuestion,
}

/// Handles queries from peers until the node is dropped.
pub(super) async fn serve_peer_queries(node: Weak<Node>, mut questions: Receiver<PeerQuestion>) {
    while let Some(question) = questions.recv().await {
        let Some(node) = node.upgrade() else { return };
        // The cluster layer bounds the number of concurrent queries.
        tokio::spawn(async move {
            let reply = match serde_json::from_slice::<Query>(&question.question) {
                Ok(query) => match node.handle_query(query).await {
                    Ok(answer) => Reply::Answer(answer),
                    Err(why) => Reply::Refused(why),
                },
                Err(_) => Reply::UnknownQuestion,
            };
            // Dropping the query without a reply rejects it.
            if let Ok(reply) = serde_json::to_vec(&reply) {
                question.answer(reply);
            }
        });
    }
}

impl Node {
    /// Runs a query on this node.
    async fn handle_query(self: &Arc<Self>, question: Query) -> Result<Box<RawValue>, String> {
        match question {
            Query::View(view) => {
                let api = AdminView(Arc::downgrade(self));
                api.view(view).map_err(|error| error.to_string())
            }
            Query::Overview { points, backends } => to_json(&self.overview_part(points, backends)),
            Query::Events { after } => self.local_events(&after),
            Query::Hearing { id, name } => to_json(&self.hearing(&id, &name).await),
            Query::Time => to_json(&time::unix_ms()),
            Query::LimitedClients { rule } => to_json(&self.limited_clients(rule.as_deref())),
            Query::Connections(asked) => {
                let answer = self.about_connections(&asked, MOST_ANSWER - ENVELOPE).await;
                answer.map_err(|refused| refused.text().into_owned())
            }
        }
    }

    /// Collects a view from every node.
    pub(super) async fn view_of_all(self: &Arc<Self>, view: View) -> FromNodes<Box<RawValue>> {
        self.query_all(&Query::View(view)).await
    }

    /// Queries only this node.
    pub(super) async fn query_local<T: DeserializeOwned>(
        self: &Arc<Self>,
        question: &Query,
    ) -> FromNodes<T> {
        let own = self.handle_query(question.clone()).await.and_then(|answer| parse(&answer));
        let mut all = FromNodes { nodes: Vec::new(), missing: Vec::new() };
        all.add(self.name.to_string(), own);
        all
    }

    /// Queries this node and then all peers. Returns the responses and the nodes that did not
    /// respond, within 2 s.
    pub(super) async fn query_all<T: DeserializeOwned>(
        self: &Arc<Self>,
        question: &Query,
    ) -> FromNodes<T> {
        let mut all = self.query_local(question).await;
        let peers = match (&self.cluster, serde_json::to_vec(question)) {
            (Some(cluster), Ok(question)) => cluster.call_peers(None, question).await,
            _ => Vec::new(),
        };
        for PeerAnswer { node, answer } in peers {
            let answer = answer.map_err(|why| why.to_string()).and_then(|answer| read(&answer));
            all.add(node.to_string(), answer);
        }
        all
    }
}

fn to_json(answer: &impl Serialize) -> Result<Box<RawValue>, String> {
    to_raw_value(answer).map_err(|error| error.to_string())
}

/// Parses a peer's response.
///
/// # Errors
/// A phrase to display after the peer's name.
pub(super) fn read<T: DeserializeOwned>(answer: &[u8]) -> Result<T, String> {
    match serde_json::from_slice(answer) {
        Ok(Reply::Answer(answer)) => parse(&answer),
        Ok(Reply::Refused(why)) => Err(why),
        Ok(Reply::UnknownQuestion) => Err(NoAnswer::Older.to_string()),
        Err(error) => Err(format!("sent a response that this node cannot parse: {error}")),
    }
}

fn parse<T: DeserializeOwned>(answer: &RawValue) -> Result<T, String> {
    serde_json::from_str(answer.get())
        .map_err(|error| format!("sent a response that this node cannot parse: {error}"))
}

impl<T> FromNodes<T> {
    fn add(&mut self, node: String, answer: Result<T, String>) {
        match answer {
            Ok(answer) => self.nodes.push(NodeAnswer { node, answer }),
            Err(why) => self.missing.push(NodeMissing { node, why }),
        }
    }
}
