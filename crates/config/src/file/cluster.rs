//! The `cluster:` section.

use tidegate_base::common::Endpoint;
use tidegate_base::common::secrecy::CLUSTER_SECRET_VARIABLE;
use tidegate_base::health::ALL_BELOW;

use super::*;
use crate::scalars::Timestamp;
use crate::schema::parsers::{forget_after, listen_address, non_empty, reachable, server_address};
use crate::syntax::variables::Environment;

section! {
    struct Cluster {
        enabled: bool = true => optional(Bool);
        bind_addr: Scalar<SocketAddr> = Scalar(SocketAddr::from(([0, 0, 0, 0], 9090)))
            => optional(Text(listen_address::<9090>)).node_specific();
        sync_addr: Option<Scalar<SocketAddr>> => optional(Text(listen_address::<9090>)).node_specific();
        cache_addr: Option<Scalar<SocketAddr>>
            => optional(Text(listen_address::<9091>)).node_specific();
        peers: Items<Scalar<Endpoint>> => optional(List(&Text(server_address::<9090>))).node_specific();
        node_name: Option<String> => optional(NAME).node_specific();
        zone: Option<String> => optional(NAME).node_specific();
        advertise_addr: Option<Scalar<SocketAddr>> => optional(Text(reachable)).node_specific();
        label: String = "default".to_owned() => optional(NAME);
        state_dir: Option<PathBuf>
            => guard(PATH, "the node uses its default state directory").node_specific();
        shared_config: bool => optional(Bool);
        probe_all_below: u64 = ALL_BELOW as u64 => optional(Int(1, 4096));
        forget_after: Option<Scalar<Duration>>
            => optional(Text(forget_after)).node_specific();
        ready_when_locked_out: bool => optional(Bool).node_specific();
        traffic_cap: Scalar<Size> = Scalar(Size(3 << 20)) => optional(BYTES);
        keys_file: Option<PathBuf>
            => guard(PATH, "the cluster needs `secret` instead").node_specific();
        secret: Option<String>
            => guard(Kind::Secret(non_empty), "the cluster needs `keys_file` instead")
                .node_specific();
        insecure: bool => optional(Bool);
        profile: Profile = Profile::Lan => optional(Profile::KIND);
        accept_plaintext_until: Option<Scalar<Timestamp>> => optional(Text(any::<Timestamp>));
    }
}

keywords! { enum Profile { Lan = "lan", Wan = "wan" } }

impl File {
    /// Takes `cluster.secret` from the environment, unless the file names a key. The variable is
    /// read only if it is needed, because a saved configuration records every variable that was read.
    pub(crate) fn default_cluster_secret(&mut self, environment: Environment<'_>) {
        if let Some(cluster) = &mut self.cluster
            && cluster.keys_file.is_none()
            && cluster.secret.is_none()
        {
            let value = environment(CLUSTER_SECRET_VARIABLE);
            let text = value.and_then(|value| value.into_string().ok());
            cluster.secret = text.filter(|text| !text.is_empty());
        }
    }
}
