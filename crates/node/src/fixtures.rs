//! The dependencies with which unit tests construct a service without a node.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use tidegate_base::common::drain::DrainSignal;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{Actor, BootId, GossipAddr, NodeId, drain_signal, time};
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::{MemberState, MemberView};
use tidegate_net::Resolver;
use tidegate_proxy::Workers;

use crate::peers::peer_calls::PeerClient;
use crate::state::{ActiveConfig, NodeHandles, Phase, Ticks};

/// A configuration whose rule `web` has two backends and the additional `keys`. Nothing is bound.
pub(crate) fn config(keys: &str) -> Arc<ActiveConfig> {
    let text = format!(
        "rules: [{{ name: web, listen: '127.0.0.1:8000', \
         backends: ['127.0.0.1:1', '127.0.0.1:2'], {keys} }}]"
    );
    let loaded = tidegate_config::parse(&text, "lb.yaml", Path::new("")).unwrap();
    Arc::new(ActiveConfig::new(loaded.plan))
}

/// The phase of a process that is starting.
pub(crate) fn phase() -> Arc<Phase> {
    Arc::new(Phase::new(time::now(), false))
}

/// The handles of a standalone node that is starting with `config("")`.
pub(crate) fn node(name: &str) -> Arc<NodeHandles> {
    Arc::new(NodeHandles {
        name: name.into(),
        phase: phase(),
        config: config(""),
        events: EventSink::default(),
        ticks: Ticks::new(time::now()),
        state_changes: Default::default(),
        topics: Default::default(),
        peers: PeerClient::new(name.into(), None),
        cluster: None,
        standalone_store: None,
    })
}

/// A running peer with the ID `number` and the name `n{number}`.
pub(crate) fn member(number: u8) -> MemberView {
    let address = SocketAddr::from(([10, 0, 0, number], 9090));
    MemberView {
        name: format!("n{number}").as_str().into(),
        address: GossipAddr(address),
        sync_address: address,
        state: MemberState::Alive,
        is_local: false,
        config_digest: String::new(),
        node_id: NodeId(number.into()),
        boot_id: BootId::new(0),
        version: String::new(),
        keys: Vec::new(),
        zone: None,
        since: time::now(),
    }
}

pub(crate) fn overrides() -> Arc<Overrides> {
    Overrides::new(Actor { node: NodeId(1), boot: BootId::new(0) }, &"local".into())
}

/// A resolver whose server does not exist.
pub(crate) fn resolver() -> Resolver {
    Resolver::with_nameserver(([127, 0, 0, 1], 1).into())
}

/// One worker without listeners.
pub(crate) fn workers(config: &ActiveConfig) -> (Arc<Workers>, DrainSignal) {
    let (signal, drain) = drain_signal();
    (Arc::new(Workers::start(1, config.snapshot_view(), drain).unwrap()), signal)
}
