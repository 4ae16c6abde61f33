//! A sample of everything that is sent or saved.

use foca::{Member, State};
use tidegate_base::common::{Actor, BootId, NodeId};
use tidegate_cluster::membership::identity::Identity;
use tidegate_cluster::overrides::{
    BackendRow, BanRow, Change, DrainRow, OverrideRow, OverridesDigest, PullOverrides, Stamp,
};
use tidegate_cluster::permits::{QueueReport, RelativeRank};
use tidegate_cluster::state::{self, SavedState};
use tidegate_cluster::wire::limits::{
    LevelRow, Levels, LowKeyRow, LowKeys, ReportRow, Reports, WireAlgorithm,
};
use tidegate_cluster::wire::permits::{
    BandwidthReport, BandwidthShares, PermitGrantRow, PermitGrants, PermitPing, PermitRecords,
    PermitReport, PermitReportRow, ProcessExit, PullPermitRecords,
};
use tidegate_cluster::wire::records::{
    Attachment, BrokenLinks, CacheAddress, Challenge, CircuitRow, CircuitRows, ClockSkew,
    Condition, DuplicateId, Fitness, HealthDigest, HealthPart, HealthRow, Heartbeat,
    HeartbeatDetails, HeartbeatRow, HookState, InactiveDigest, InactiveMember, Join, JoinRejection,
    Leaving, LoadRows, Meta, Offer, OriginRow, PoolReport, PullPurgeSummary, PullPurges,
    PurgeBatch, PurgeDigest, PurgeOrigin, PurgeRange, PurgeRow, PurgeSummary, Query, Reach, Record,
    Relayed, ResponsePart, RetiredOrigins, ServiceDigestRows, SessionChallenge, StateDigest,
    TicketRow, TicketsDigest, ViewDigest, ViewPart, Zone,
};
use tidegate_cluster::wire::usage::{
    Body, ClaimRow, ClaimTerms, FetchedRow, GrantRow, Holdings, HoldingsList, LimitInfo,
    RecallProgress, RecallRow, Recalls, Relay, Request, Response, UsageMessage, UsageRecords,
    UsageRow,
};

/// The year 2096.
pub(super) const FAR_FUTURE_MS: u64 = 4_000_000_000_000;
const KEY: [u8; 8] = [1, 2, 3, 4, 5, 6, 7, 8];

pub(super) const LOCAL: Actor =
    Actor { node: NodeId(0x0102_0304_0506_0708), boot: BootId::new(0x0a0b_0c0d_0e0f) };
pub(super) const PEER: Actor = Actor { node: NodeId(9), boot: BootId::new(300) };

fn identity(actor: Actor, address: &str) -> Identity {
    Identity { actor, address: address.parse().unwrap(), generation: 1_800_000_000_000 }
}

pub(super) fn local_identity() -> Identity {
    identity(LOCAL, "10.0.0.1:9090")
}

pub(super) fn peer_identity() -> Identity {
    identity(PEER, "[2001:db8::2]:9090")
}

/// Sample node metadata with these gossip key IDs and this push/pull address.
fn meta(keys: Vec<u8>, sync: Option<&str>) -> Meta {
    let (name, digest, version) = ("n1".to_owned(), "d1".to_owned(), "0.8.0".to_owned());
    let sync = sync.map(|sync| sync.parse().unwrap());
    Meta { actor: LOCAL, seq: 1, name, digest, version, keys, sync }
}

/// Sample version data of an override, with the time until it expires (`left_ms`) and the time for
/// which its record is retained (`keep_ms`).
fn stamp(left_ms: Option<u64>, keep_ms: Option<u64>) -> Stamp {
    let issuer = "n1".to_owned();
    Stamp { version: 1_800_000_000_000, writer: LOCAL, by: issuer, left_ms, keep_ms }
}

/// A sample ban. `cut` is whether it closes open connections, and `None` means a lifted ban.
fn ban(cut: Option<bool>) -> BanRow {
    let client = "203.0.113.0/24".to_owned();
    BanRow { client, cut, stamp: stamp(Some(600_000), Some(1_200_000)) }
}

/// A sample backend drain. A `fingerprint` of `None` means a lifted drain.
fn drain(fingerprint: Option<u64>) -> DrainRow {
    let (rule, backend) = ("web".to_owned(), "app.internal:80".to_owned());
    DrainRow {
        rule,
        backend,
        mark: fingerprint,
        stamp: stamp(None, fingerprint.is_none().then_some(604_800_000)),
    }
}

fn backend(change: Change) -> BackendRow {
    let (rule, backend) = ("web".to_owned(), "10.0.0.9:80".to_owned());
    BackendRow { rule, backend, change, stamp: stamp(None, None) }
}

/// A named sample of every gossip record type and variant. The names are the keys in `wire.txt`.
pub(super) fn sample_records() -> Vec<(&'static str, Record)> {
    let bucket = WireAlgorithm::Bucket { rate: 1000.0, burst: 200.0 };
    let window = WireAlgorithm::Window { limit: 60, window_ms: 60_000 };
    let report = |level| ReportRow { key: KEY, total: 300, tenure: 298, recent: 5, level };
    let level = LevelRow { key: KEY, level: -0.5, acked: 300, remote: 20.0 };
    let (view, overrides) =
        (ViewDigest { count: 3, hash: 4, is_reply: true }, OverridesDigest { count: 6, hash: 7 });
    let states = [State::Alive, State::Suspect, State::Down];
    let members = states.map(|state| Member::new(peer_identity(), 1, state)).to_vec();
    let (claimed, source) = (local_identity().address, peer_identity().address);
    let verdict =
        HealthRow { backend: 5, down: true, seq: 2, age_secs: 60, streak: 20, latency_us: 70_000 };
    let queue = QueueReport { best: RelativeRank { class: 1, age_ms: 300 }, has_requests: true };
    let report_row = PermitReportRow {
        key: 9,
        epoch: 3,
        seq: 300,
        used: 1,
        held: 2,
        needed: 2,
        wanted: 4,
        cap: 100,
        taken: 5,
        flags: 1,
    };
    let grant = PermitGrantRow { key: 9, epoch: 3, seq: 300, granted: 6, flags: 6 };
    vec![
        (
            "join",
            Record::Join(Join {
                identity: local_identity(),
                nonce: 9,
                meta: meta(vec![2, 1], None),
            }),
        ),
        (
            "challenge",
            Record::Challenge(Challenge {
                to: LOCAL,
                claimed_address: claimed,
                source_address: source,
                name: "n1".to_owned(),
                nonce: 9,
                highest_generation: 8,
            }),
        ),
        ("refused", Record::JoinRejection(JoinRejection { to: LOCAL, holder: "n2".to_owned() })),
        ("meta", Record::Meta(meta(vec![2, 1], Some("10.0.0.1:9091")))),
        ("meta-plaintext", Record::Meta(meta(Vec::new(), None))),
        ("zone", Record::Zone(Zone { name: Some("eu-1a".to_owned()) })),
        ("ask-meta", Record::PullMeta),
        ("health-beat", Record::HealthDigest(HealthDigest { version: 3, interval_ms: 3000 })),
        (
            "health-part",
            Record::HealthPart(HealthPart {
                version: 3,
                part: 0,
                parts: 1,
                rows: vec![verdict; 2],
            }),
        ),
        ("ask-health", Record::PullHealth),
        ("leaving", Record::Leaving(Leaving { actor: LOCAL })),
        ("view-beat", Record::ViewDigest(view)),
        ("view-part", Record::ViewPart(ViewPart { members })),
        ("state-beat", Record::StateDigest(StateDigest { view, meta_hash: 5, overrides })),
        (
            "reports-bucket",
            Record::Reports(Reports {
                seq: 4,
                limit: 1,
                algorithm: bucket,
                rows: vec![report(None), report(Some(-1.5))],
                withheld: 0,
            }),
        ),
        (
            "reports-window",
            Record::Reports(Reports {
                seq: 0,
                limit: 1,
                algorithm: window,
                rows: Vec::new(),
                withheld: 0,
            }),
        ),
        ("levels", Record::Levels(Levels { seq: 4, limit: 1, rows: vec![level; 2], withheld: 0 })),
        (
            "hot",
            Record::LowKeys(LowKeys {
                limit: 1,
                rows: vec![LowKeyRow { key: KEY, level: 1.5 }; 2],
                withheld: 0,
            }),
        ),
        ("hello", Record::SessionChallenge(SessionChallenge { nonce: 9, boot: LOCAL.boot })),
        ("cloned", Record::DuplicateId(DuplicateId { first: LOCAL, second: PEER })),
        ("acts-beat", Record::OverridesDigest(overrides)),
        ("ask-acts", Record::PullOverrides(PullOverrides { sums: vec![1, 2, 3, 4] })),
        ("ban", Record::Ban(ban(Some(false)))),
        ("ban-cut", Record::Ban(ban(Some(true)))),
        ("ban-lifted", Record::Ban(ban(None))),
        ("drain", Record::Drain(drain(Some(7)))),
        ("drain-lifted", Record::Drain(drain(None))),
        ("backend-lifted", Record::Backend(backend(Change::Lifted))),
        ("backend-add", Record::Backend(backend(Change::Add { weight: 2 }))),
        ("backend-remove", Record::Backend(backend(Change::Remove { mark: 7 }))),
        ("backend-weight", Record::Backend(backend(Change::Weight { weight: 2, mark: 7 }))),
        ("load", Record::Load(LoadRows { seq: 1, interval_ms: 3000, rows: vec![(5, 7), (6, 0)] })),
        (
            "circuits",
            Record::Circuits(CircuitRows {
                seq: 1,
                interval_ms: 3000,
                rows: vec![
                    CircuitRow {
                        backend: 5,
                        in_use: true,
                        failure_age_ms: 70_000,
                        recovery_age_ms: 0,
                    },
                    CircuitRow { backend: 6, in_use: false, failure_age_ms: 0, recovery_age_ms: 1 },
                ],
            }),
        ),
        ("lease-told", Record::PermitReport(PermitReport::new(1, vec![(report_row, None); 2]))),
        ("lease-loans", Record::PermitGrants(PermitGrants::new(1, vec![(grant, None); 2]))),
        (
            "permit-queues",
            Record::PermitReport(PermitReport::new(1, vec![(report_row, Some(queue))])),
        ),
        (
            "permit-rivals",
            Record::PermitGrants(PermitGrants::new(1, vec![(grant, Some(queue.best))])),
        ),
        ("lease-ask", Record::PullPermitRecords(PullPermitRecords { limit: 1, key: 9 })),
        (
            "lease-book",
            Record::PermitRecords(PermitRecords {
                limit: 1,
                key: 9,
                part: 0,
                parts: 1,
                rows: vec![(LOCAL, 2), (PEER, 3)],
            }),
        ),
        (
            "relayed",
            Record::Relayed(Relayed {
                ends: Relay { from: LOCAL, to: PEER },
                payload: vec![64, 0, 1, 1],
            }),
        ),
        ("broken-links", Record::BrokenLinks(BrokenLinks { peers: vec![PEER] })),
        (
            "service-digests",
            Record::ServiceDigests(ServiceDigestRows {
                rows: vec![(1, 7), (2, 1 << 60)],
                is_reply: true,
            }),
        ),
        ("process-exit", Record::ProcessExit(ProcessExit { actor: PEER })),
        ("lease-ping", Record::PermitPing(PermitPing { is_reply: true })),
        (
            "pace-told",
            Record::BandwidthReport(BandwidthReport {
                limit: 1,
                rows: vec![(9, 1000, 300, true), (8, 1, 0, false)],
            }),
        ),
        (
            "pace-shares",
            Record::BandwidthShares(BandwidthShares { limit: 1, rows: vec![(9, 500), (8, 1)] }),
        ),
        (
            "tickets-beat",
            Record::TicketsDigest(TicketsDigest {
                epoch: 83_333,
                sums: [0, 7, u64::MAX],
                is_reply: true,
            }),
        ),
        ("ticket", Record::Ticket(TicketRow { epoch: 83_333, secret: [0xab; 32] })),
        ("question", Record::Query(Query { payload: b"\"status\"".to_vec() })),
        ("answer", Record::ResponsePart(ResponsePart { error_code: 0, payload: b"{}".to_vec() })),
        ("no-answer", Record::ResponsePart(ResponsePart { error_code: 1, payload: Vec::new() })),
        (
            "other-time",
            Record::ClockSkew(ClockSkew { to: LOCAL, unix_ms: 7, sender_name: "n2".to_owned() }),
        ),
        (
            "purges",
            Record::Purges(PurgeBatch {
                origin: ORIGIN,
                first: 300,
                rows: purge_rows(),
                is_soft: false,
            }),
        ),
        ("purge-digest", Record::PurgeDigest(PurgeDigest { sum: 7, is_reply: false })),
        (
            "pull-purge-summary",
            Record::PullPurgeSummary(PullPurgeSummary { sums: Box::new([7; 32]) }),
        ),
        ("purge-summary", Record::PurgeSummary(purge_summary())),
        (
            "pull-purges",
            Record::PullPurges(PullPurges {
                ranges: vec![PurgeRange { origin: ORIGIN, first: 2, last: 300 }],
            }),
        ),
        (
            "cache-address",
            Record::CacheAddress(CacheAddress { address: ([0, 0, 0, 0], 9091).into() }),
        ),
        ("cache-address-ack", Record::CacheAddressAck),
        (
            "floating-ip-heartbeat",
            Record::Heartbeat(Heartbeat {
                seq: 7,
                name: "n1".to_owned(),
                upgrading: true,
                rows: vec![HeartbeatRow {
                    address: [10, 0, 0, 100].into(),
                    term: 3,
                    holds: true,
                    fitness: Fitness::Unready,
                    priority: 9,
                    offer: Some(Offer { to: NodeId(2), manual: true }),
                }],
            }),
        ),
        (
            "floating-ip-details",
            Record::HeartbeatDetails(HeartbeatDetails {
                seq: 7,
                conditions: vec![Condition {
                    reach: Reach::Full,
                    attachment: Attachment::Attached,
                    unreachable_pools: 3,
                    hook: HookState { ended: 5, is_running: true },
                    is_deaf: true,
                }],
                addresses: vec![[10, 0, 0, 1].into()],
                neighbors: vec![[10, 0, 0, 9].into()],
            }),
        ),
        (
            "floating-ip-pools",
            Record::PoolReport(PoolReport {
                seq: 7,
                address: [10, 0, 0, 100].into(),
                digest: 9,
                failed: vec![0, 5],
            }),
        ),
        ("gone-beat", Record::InactiveDigest(InactiveDigest { sum: 7, forgotten: None })),
        (
            "gone",
            Record::InactiveMember(InactiveMember {
                identity: local_identity(),
                left: true,
                ago_ms: 300,
                meta: meta(vec![2], None),
                forgotten: false,
            }),
        ),
        ("cut-drain", Record::CutDrain(drain(Some(7)))),
        ("usage-status", with_empty_fields(Body::Request(Request::Status))),
        ("usage-claims", usage(Body::Request(Request::Claims(LIMIT, vec![CLAIM])))),
        ("usage-fetch", usage(Body::Request(Request::Fetch(9, vec![KEY])))),
        ("usage-store", usage(Body::Request(Request::Store(usage_records())))),
        ("usage-stale", usage(Body::Response(Response::Stale))),
        ("usage-in-sync", with_empty_fields(Body::Response(Response::Status { in_sync: true }))),
        (
            "usage-grants",
            usage(Body::Response(Response::Grants { window_left_ms: 500, rows: vec![GRANT] })),
        ),
        (
            "usage-fetched",
            usage(Body::Response(Response::Fetched(vec![FETCHED], Some(usage_records())))),
        ),
        ("usage-stored", usage(Body::Response(Response::Stored))),
        ("usage-holdings", with_holdings(Body::Request(Request::Claims(LIMIT, vec![CLAIM])))),
        (
            "usage-renewals",
            with_renewals(Body::Response(Response::Grants {
                window_left_ms: 500,
                rows: vec![GRANT],
            })),
        ),
        ("usage-recalls", usage(Body::Request(Request::Recalls(recalls())))),
        ("usage-recalled", usage(Body::Response(Response::Recalled(RECALL_PROGRESS)))),
    ]
}

const LIMIT: LimitInfo = LimitInfo {
    id: 9,
    algorithm: WireAlgorithm::Window { limit: 10, window_ms: 60_000 },
    max_keys: 4096,
    window_left_ms: 500,
};
const CLAIM: ClaimRow = ClaimRow {
    key: KEY,
    total: 300,
    unacked: 1,
    recent: 0,
    cached: 1.5,
    held: 2,
    wanted: 3,
    force: true,
    forward: false,
    terms: ClaimTerms { max_delay_ms: 0, refunded: 0 },
    holdings: Holdings { in_flight: 0, in_flight_since: 0, padding: [0; 3], is_certain: false },
    is_awaited: false,
};
const GRANT: GrantRow = GrantRow { granted: 2, used: 1.5, retry: true, renews_lease: false };
const RECALL_PROGRESS: RecallProgress =
    RecallProgress { received: Some(301), confirmed: Some(300) };
const FETCHED: FetchedRow = FetchedRow { reserved: 2, is_owner: true };

const ORIGIN: PurgeOrigin = PurgeOrigin { generation: 3, process: 0x0102_0304_0506_0708 };

/// A purge of each kind: URL, prefix, tag and all.
fn purge_rows() -> Vec<PurgeRow> {
    let rows = [(1, "example.com", "/a?b"), (2, "", "/img/"), (3, "", "news"), (0, "", "")];
    rows.map(|(kind, host, text)| PurgeRow {
        kind,
        age_ms: 1500,
        host: host.into(),
        text: text.into(),
    })
    .into()
}

fn purge_summary() -> PurgeSummary {
    let through = PurgeOrigin { generation: 1, process: 9 };
    let row = OriginRow {
        origin: ORIGIN,
        highest: 303,
        highest_age_ms: 1500,
        dropped: 5,
        dropped_age_ms: 60_000,
    };
    PurgeSummary {
        retired: RetiredOrigins { through, count: 4, sum: 7, age_ms: 90_000 },
        rows: vec![row],
    }
}

/// Wraps `body` in a sample usage message that is relayed from `LOCAL` to `PEER`.
fn usage(body: Body) -> Record {
    let relay = Some(Relay { from: LOCAL, to: PEER });
    let mut message = UsageMessage {
        relay,
        seq: 1,
        sent_at: 2,
        epoch: 3,
        peer_epoch: 4,
        owners_digest: 5,
        has_backlog: true,
        bypassed: false,
        body,
        extension: Default::default(),
        recent: Vec::new(),
        terms: Vec::new(),
        holdings: None,
        renewals: None,
    };
    message.pack_rows();
    Record::Usage(message)
}

/// Like [`usage`], with the empty fields that 0.8.0 appends to a status message but does not read.
fn with_empty_fields(body: Body) -> Record {
    let Record::Usage(message) = usage(body) else { unreachable!() };
    let holdings = Some(HoldingsList::default());
    Record::Usage(UsageMessage { holdings, renewals: Some(0), ..message })
}

/// Like [`usage`], with the holdings of the first row.
fn with_holdings(body: Body) -> Record {
    let Record::Usage(message) = usage(body) else { unreachable!() };
    let holdings =
        Holdings { in_flight: 1, in_flight_since: 300, padding: [0; 3], is_certain: true };
    let holdings = Some(HoldingsList { rows: vec![holdings], padding: 0 });
    Record::Usage(UsageMessage { holdings, ..message })
}

/// Like [`usage`], with the field that renews the lease of the first row.
fn with_renewals(body: Body) -> Record {
    let Record::Usage(message) = usage(body) else { unreachable!() };
    Record::Usage(UsageMessage { renewals: Some(1), ..message })
}

fn recalls() -> Recalls {
    let rows = vec![RecallRow { limit: 9, key: KEY, ttl_secs: 600 }];
    Recalls { term: 2, basis: 7, knows_recipient: true, grants_leases: true, after: 300, rows }
}

fn usage_records() -> UsageRecords {
    let rows = vec![UsageRow { key: KEY, used: 1.5, totals: vec![(0, 300, 1.5)] }];
    UsageRecords { limit: LIMIT, actors: vec![PEER], rows }
}

/// The state of a node: two peers, and overrides of every kind.
pub(super) fn saved_state() -> SavedState {
    // The time is far in the future, so that nothing has expired when the sample is read.
    let peers =
        [peer_identity(), local_identity()].map(|peer| (peer.address, FAR_FUTURE_MS)).into();
    let bans = [Some(true), None].map(|cut| OverrideRow::Ban(ban(cut)));
    let drains = [Some(7), None].map(|fingerprint| OverrideRow::Drain(drain(fingerprint)));
    let (weight, fingerprint) = (2, 7);
    let changes = [
        Change::Lifted,
        Change::Add { weight },
        Change::Remove { mark: fingerprint },
        Change::Weight { weight, mark: fingerprint },
    ];
    let backends = changes.map(|change| OverrideRow::Backend(backend(change)));
    let overrides = bans.into_iter().chain(drains).chain(backends).collect();
    SavedState {
        node: LOCAL.node,
        state: state::State { generation: 1_800_000_000_000, peers, ..state::State::default() },
        overrides,
    }
}
