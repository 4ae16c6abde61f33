//! A fake node with fixed values, for the tests of this module.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidegate_base::common::metrics::Sink;
use tidegate_http::cache::Purge;
use tidegate_net::tls::Certificate;
use tokio::sync::watch;

use crate::api::commands::{Command, CommandError};
use crate::api::connections::ConnectionOperation;
use crate::api::event_query::EventQuery;
use crate::api::limited_clients::{ClientFilter, LimitedClient, LimitedClients};
use crate::api::purge::PurgeResult;
use crate::api::running_config::{ConfigQuery, RunningConfig};
use crate::api_types::{
    Backend, BackendOverride, Backends, Ban, Bans, CertificateStatus, CheckResult, Circuit,
    ConfigStatus, Event, Events, GossipStatus, Limit, Limits, Member, Members, MissingNode,
    NodeResponse, NodeResponses, PeerLink, PeerLinks, Rule, Rules, Status, TicketStatus,
};
use crate::node_api::{ApiFuture, NodeApi};
use crate::operations::{Handler, Handlers, Operation, OperationId, Reply, View};
use crate::overview::{Overview, SeriesByName};

/// A [`NodeApi`] that returns the values of its fields.
#[derive(Default)]
pub(crate) struct FakeNode {
    pub(crate) status: Status,
    pub(crate) members: Members,
    pub(crate) events: Events,
    pub(crate) overview: Overview,
    pub(crate) certificate: Option<Arc<Certificate>>,
    pub(crate) rules: Rules,
    pub(crate) backends: Backends,
    pub(crate) limits: Limits,
    pub(crate) not_ready: Vec<String>,
    pub(crate) leave_calls: AtomicU64,
    pub(crate) bans: Bans,
    pub(crate) commands: Mutex<Vec<Command>>,
    /// The error of every command, if there is one.
    pub(crate) command_error: Option<CommandError>,
}

impl FakeNode {
    /// One node of a three-node cluster with one failed member, a rule, two backends and a limit.
    pub(crate) fn sample() -> Self {
        FakeNode {
            status: Status {
                node: "n1".into(),
                version: "1.2.3".into(),
                uptime_s: 3_725.0,
                ready: true,
                not_ready: vec![],
                maintenance: false,
                shared_config: None,
                old_processes: vec![],
                udp_ports: vec![],
                kernel_ip_versions: vec![],
                http3_ports: vec![],
                config: ConfigStatus {
                    ok: true,
                    digest: "ab12cd34ef56ab12cd34ef56".into(),
                    loaded_at: "2026-01-02T03:04:05Z".into(),
                    ..ConfigStatus::default()
                },
                connections: 7,
                workers: 2,
                pid: 4711,
                gossip: Some(GossipStatus {
                    label: None,
                    address: "10.0.0.1:9090".into(),
                    authenticated: false,
                    advice: "keep it on a private network".into(),
                    alive: 2,
                    fault: None,
                    ..GossipStatus::default()
                }),
                bans: 2,
                active_backends: Default::default(),
                active_unavailable: Vec::new(),
                overlay: vec![BackendOverride {
                    rule: "web".into(),
                    backend: "10.0.0.8:8081".into(),
                    label: None,
                    act: "drain".into(),
                    weight: None,
                    by: "n2".into(),
                    since: "2026-01-02T03:04:05Z".into(),
                    idle: None,
                }],
                unserved: vec![],
                failing: vec![],
                shedding_low_priority: vec![],
                problems: vec![],
                full_limit_tables: None,
                floating_ip_problems: vec![],
                tickets: TicketStatus { secrets: 2, sealing_s: Some(3_720.0), shared: true },
                certificates_fault: None,
                acme: None,
                certificates: vec![CertificateStatus {
                    kind: "certificate".into(),
                    file: "/etc/tidegate/server.crt".into(),
                    name: "example.com".into(),
                    serial: "0a01".into(),
                    expires: "2027-01-01T00:00:00.000Z".into(),
                    expires_s: 1_798_761_600.0,
                    trouble: Some("expires on 2027-01-01, in 9 days".into()),
                }],
            },
            members: Members {
                absent: vec![],
                broken_links: vec![],
                own: "n1".into(),
                members: vec![
                    member("n1", "10.0.0.1:9090", "alive", "ab12cd34ef56", 3_720.0),
                    member("n2", "10.0.0.2:9090", "alive", "0099887766", 95.0),
                    member("n3", "10.0.0.3:9090", "failed", "ab12cd34ef56", 2.0),
                ],
            },
            rules: Rules {
                node: "n1".into(),
                rules: vec![Rule {
                    name: "web".into(),
                    listen: vec!["0.0.0.0:8080".into(), "[::]:8080".into()],
                    plaintext_listen: Vec::new(),
                    balance: "weighted_round_robin".into(),
                    active: 7,
                    connections: 1_200,
                    udp: false,
                    http2: Some(3),
                    http3: None,
                    outcomes: BTreeMap::from([("done".into(), 1_180), ("limited".into(), 13)]),
                    bytes_up: 10 << 20,
                    bytes_down: 3 << 30,
                    backends_up: 1,
                    backends_total: 2,
                    upstreams: Vec::new(),
                    upstream_groups: BTreeMap::new(),
                    panic: false,
                    requests: None,
                    routes: Vec::new(),
                    cache: None,
                }],
            },
            backends: Backends {
                backends: vec![backend("10.0.0.7", "up", 7, 0), backend("10.0.0.8", "down", 0, 4)],
                services: Vec::new(),
            },
            limits: Limits {
                node: "n1".into(),
                limits: vec![Limit {
                    rule: "web".into(),
                    counts: "connections".into(),
                    scope: "cluster".into(),
                    algorithm: "token_bucket".into(),
                    rate: 300.0,
                    rate_text: "300 per second".into(),
                    burst: 600.0,
                    admitted: 1_100,
                    charged: None,
                    refused: 100,
                    keys: 12,
                    max_keys: 131_072,
                    untracked: 0,
                    spent_elsewhere: 2_200,
                    levels_told: 90,
                    level_error: 30,
                    unsynced: 12,
                    shadow: false,
                    shared: false,
                }],
            },
            not_ready: vec![],
            leave_calls: AtomicU64::new(0),
            bans: Bans {
                bans: vec![
                    Ban {
                        client: "203.0.113.7".into(),
                        left_s: Some(590.0),
                        expires_s: Some(1_798_000_590.0),
                        cut: true,
                        by: "n2".into(),
                        since: "2026-01-02T03:04:05Z".into(),
                    },
                    Ban {
                        client: "2001:db8::/32".into(),
                        left_s: None,
                        expires_s: None,
                        cut: false,
                        by: "n1".into(),
                        since: "2026-01-02T03:04:05Z".into(),
                    },
                ],
            },
            events: Events {
                events: vec![Event {
                    id: "a.1".into(),
                    time: "2026-01-02T03:04:05.000Z".into(),
                    node: "n2".into(),
                    seen_by: vec!["n1".into(), "n2".into()],
                    kind: "node_failed".into(),
                    subject: "n3".into(),
                    text: "n3 (10.0.0.3:9090) answers no more".into(),
                    author: None,
                    is_change: false,
                }],
                next: String::new(),
                left_off: 0,
                more: false,
                missing: vec![MissingNode { node: "n3".into(), why: "is asleep".into() }],
            },
            certificate: None,
            overview: Overview { node: "n1".into(), ..Overview::default() },
            commands: Mutex::default(),
            command_error: None,
        }
    }
}

fn member(name: &str, address: &str, state: &str, digest: &str, since_s: f64) -> Member {
    Member {
        name: name.into(),
        address: address.into(),
        state: state.into(),
        own: name == "n1",
        config_digest: digest.into(),
        node_id: "00000000000000aa".into(),
        boot_id: "0000000000bb".into(),
        version: "1.2.3".into(),
        zone: None,
        keys: vec![],
        key_fingerprints: vec![],
        since_s,
        round_trip_ms: (state == "alive" && name != "n1").then_some(0.25),
        duplicate_name: false,
        maintenance: false,
    }
}

fn backend(ip: &str, state: &str, active: u64, connect_failures: u64) -> Backend {
    Backend {
        rule: "web".into(),
        address: format!("{ip}:8081"),
        name: format!("{ip}:8081"),
        upstream: None,
        label: None,
        state: state.into(),
        weight: 1,
        backup: false,
        idle: false,
        active,
        cluster_active: active * 3,
        limit: Some(100),
        connections: 600,
        connect_failures,
        requests: None,
        last_check: if state == "up" { "connected".into() } else { "connection refused".into() },
        votes: BTreeMap::from([("n1".into(), state.into()), ("n2".into(), "up".into())]),
        opinions: BTreeMap::from([
            ("n1".into(), check_result(state, 125.0)),
            ("n2".into(), check_result("up", 61.0)),
        ]),
        checked_here: true,
        ejection: None,
        zone: None,
        circuit: Some(Circuit { state: "closed".into(), ..Circuit::default() }),
    }
}

fn check_result(verdict: &str, since_s: f64) -> CheckResult {
    CheckResult { verdict: verdict.into(), since_s, streak: 9, latency_ms: Some(0.7), seq: 1 }
}

impl Handlers for FakeNode {}

impl<O: Operation> Handler<O> for FakeNode {
    fn handle(&self, request: O::Request) -> ApiFuture<'_, Reply<O>> {
        let json = self.respond(O::ID, &request);
        Box::pin(async move {
            let response: O::Response = serde_json::from_str(&json?.to_string()).unwrap();
            Ok(response)
        })
    }
}

impl FakeNode {
    /// Some responses echo the request, so that tests can check how it was parsed.
    fn respond(&self, id: OperationId, request: &dyn Any) -> Result<Value, CommandError> {
        if let Some(command) = request.downcast_ref::<Command>() {
            self.command_error.clone().map_or(Ok(()), Err)?;
            self.commands.lock().push(command.clone());
            return Ok(json!({ "done": "done" }));
        }
        Ok(match id {
            OperationId::GetStatus => json!(self.status),
            OperationId::GetMembers => json!(self.members),
            OperationId::GetRules => json!(self.rules),
            OperationId::GetBackends => json!(self.backends),
            OperationId::GetLimits => json!(self.limits),
            OperationId::GetBans => json!(self.bans),
            OperationId::GetOverview => {
                let read_only = request.downcast_ref::<Option<String>>().unwrap().clone();
                json!(Overview { read_only, ..self.overview.clone() })
            }
            OperationId::GetEvents => {
                let events = self.events(request.downcast_ref().unwrap()).now_or_never().unwrap();
                json!(events.map_err(CommandError::Invalid)?)
            }
            OperationId::GetLimitedClients => {
                let client = format!("{:?}", request.downcast_ref::<ClientFilter>().unwrap());
                let clients = vec![LimitedClient { client, ..LimitedClient::default() }];
                json!(LimitedClients { clients, ..LimitedClients::default() })
            }
            OperationId::GetConfig => {
                let query: &ConfigQuery = request.downcast_ref().unwrap();
                if query.rule.as_ref().is_some_and(|rule| rule != "web") {
                    return Err(CommandError::NotFound("there is no such rule".to_owned()));
                }
                match query.yaml {
                    true => json!(format!("{query:?}")),
                    false => json!(json!(RunningConfig::<Value>::default()).to_string()),
                }
            }
            OperationId::TestPeers => {
                let link = PeerLink { node: "n2".into(), asked: true, ..PeerLink::default() };
                json!(PeerLinks { peers: vec![link], absent: Vec::new() })
            }
            OperationId::GetConnections | OperationId::KillConnections => {
                let request: &(ConnectionOperation, bool) = request.downcast_ref().unwrap();
                json!({ "asked": request.0, "everywhere": request.1 })
            }
            OperationId::PurgeCache => {
                let removed = request.downcast_ref::<Vec<Purge>>().unwrap().len() as u64;
                let answer = PurgeResult { removed, has_cache: true };
                json!({ "nodes": [{ "node": "n1", "answer": answer }], "missing": [] })
            }
            OperationId::Reload => json!({ "reload": self.status.config.reloads + 1 }),
            OperationId::Leave => {
                self.leave_calls.fetch_add(1, Ordering::Relaxed);
                json!({ "leaving": true })
            }
            _ => return Err(CommandError::Conflict(format!("the fake node lacks {id:?}"))),
        })
    }
}

impl NodeApi for FakeNode {
    fn view_all_nodes(&self, view: View) -> ApiFuture<'_, NodeResponses<Box<RawValue>>> {
        Box::pin(async move {
            let response = view.read(self).await.unwrap();
            let missing = MissingNode { node: "n2".into(), why: "is asleep".into() };
            let nodes = vec![NodeResponse { node: "n1".into(), answer: response }];
            NodeResponses { nodes, missing: vec![missing] }
        })
    }

    /// Returns the sample events, then an empty batch for cursor "1". Rejects any other cursor.
    fn events<'a>(&'a self, query: &'a EventQuery) -> ApiFuture<'a, Result<Events, String>> {
        Box::pin(async move {
            match query.after.as_deref() {
                None => Ok(Events { next: "1".into(), ..self.events.clone() }),
                Some("1") => Ok(Events { next: "2".into(), ..Events::default() }),
                Some(_) => Err("no cursor".to_owned()),
            }
        })
    }

    fn subscribe_overview(&self) -> watch::Receiver<Arc<Overview>> {
        let (sender, receiver) = watch::channel(Arc::default());
        sender.send_replace(Arc::new(self.overview.clone()));
        receiver
    }

    fn overview_series(&self) -> ApiFuture<'_, SeriesByName> {
        Box::pin(async { SeriesByName::new() })
    }

    fn admin_certificate(&self) -> Option<Arc<Certificate>> {
        self.certificate.clone()
    }

    fn collect_metrics(&self, out: &mut dyn Sink) {
        out.flag("tidegate_ready", "1 if the node is ready.", &[], self.check_ready().is_ok());
    }

    fn check_ready(&self) -> Result<(), Vec<String>> {
        if self.not_ready.is_empty() { Ok(()) } else { Err(self.not_ready.clone()) }
    }
}
