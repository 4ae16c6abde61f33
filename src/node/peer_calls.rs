//! What nodes ask each other for their operators, so that any node can show and do what concerns
//! all of them.
//!
//! One more question is a variant of [`Question`] and an arm of [`Node::answer`]; who asks it calls
//! [`Node::ask_all`]. Questions and answers are JSON, so each may get more fields. An answer of more
//! than 1 MiB is refused: one that may grow leaves rows off itself, and says how many.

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

/// Room for what stands around an answer.
const ENVELOPE: usize = 1024;

/// What a node can be asked by its peers. Names stay as they are: nodes of several versions ask.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Question {
    /// What a view of the API shows of the node.
    View(View),
    /// What the node says of itself for an overview.
    Overview {
        /// Whether with the plots of the last minutes.
        points: bool,
        /// Whether to include per-backend traffic. Older nodes neither send nor read this field.
        #[serde(default)]
        backends: bool,
    },
    /// The node's events behind this place, a cursor's text.
    Events { after: String },
    /// Whether it hears the node with this id and name, which asks.
    Hearing { id: String, name: String },
    /// Its clock, milliseconds since 1970.
    Time,
    /// The clients that the node's limits refuse, those of one rule or of all.
    LimitedClients { rule: Option<String> },
    /// Its live connections, or an order to end some.
    Connections(AboutConnections),
}

/// What it replies.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Reply {
    /// The answer.
    Answer(Box<RawValue>),
    /// Why there is none, in words.
    Refused(String),
    /// The question is of a later version.
    UnknownQuestion,
}

/// Answers the questions of peers, as long as the node lives.
pub(super) async fn answer_peers(node: Weak<Node>, mut questions: Receiver<PeerQuestion>) {
    while let Some(question) = questions.recv().await {
        let Some(node) = node.upgrade() else { return };
        // How many there are at once is the cluster's to bound.
        tokio::spawn(async move {
            let reply = match serde_json::from_slice::<Question>(&question.question) {
                Ok(asked) => match node.answer(asked).await {
                    Ok(answer) => Reply::Answer(answer),
                    Err(why) => Reply::Refused(why),
                },
                Err(_) => Reply::UnknownQuestion,
            };
            // Without an answer the question is refused.
            if let Ok(reply) = serde_json::to_vec(&reply) {
                question.answer(reply);
            }
        });
    }
}

impl Node {
    /// What this node answers.
    async fn answer(self: &Arc<Self>, question: Question) -> Result<Box<RawValue>, String> {
        match question {
            Question::View(view) => {
                let api = AdminView(Arc::downgrade(self));
                api.view(view).map_err(|error| error.to_string())
            }
            Question::Overview { points, backends } => {
                written(&self.overview_part(points, backends))
            }
            Question::Events { after } => self.own_events(&after),
            Question::Hearing { id, name } => written(&self.hearing(&id, &name).await),
            Question::Time => written(&time::unix_ms()),
            Question::LimitedClients { rule } => written(&self.limited_clients(rule.as_deref())),
            Question::Connections(asked) => {
                let answer = self.about_connections(&asked, MOST_ANSWER - ENVELOPE).await;
                answer.map_err(|refused| refused.text().into_owned())
            }
        }
    }

    /// What a view shows of every node.
    pub(super) async fn view_of_all(self: &Arc<Self>, view: View) -> FromNodes<Box<RawValue>> {
        self.ask_all(&Question::View(view)).await
    }

    /// Asks this node alone.
    pub(super) async fn ask_itself<T: DeserializeOwned>(
        self: &Arc<Self>,
        question: &Question,
    ) -> FromNodes<T> {
        let own = self.answer(question.clone()).await.and_then(|answer| parse(&answer));
        let mut all = FromNodes { nodes: Vec::new(), missing: Vec::new() };
        all.add(self.name.to_string(), own);
        all
    }

    /// Asks every node, this one first: the answers, and who gave none. Takes two seconds at most,
    /// when a node does not answer.
    pub(super) async fn ask_all<T: DeserializeOwned>(
        self: &Arc<Self>,
        question: &Question,
    ) -> FromNodes<T> {
        let mut all = self.ask_itself(question).await;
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

fn written(answer: &impl Serialize) -> Result<Box<RawValue>, String> {
    to_raw_value(answer).map_err(|error| error.to_string())
}

/// Reads a peer's answer.
///
/// # Errors
/// Why there is none, in words that follow its name.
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
