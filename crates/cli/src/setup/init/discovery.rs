//! Finds out whether the cluster that a node joins uses shared configuration.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidegate_cluster::replication::channel::Channel;
use tidegate_cluster::replication::{Request, Response};
use tidegate_config::STANDARD_INPUT;
use tidegate_config::bundle::REPLICATION_PROTOCOL;
use tidegate_net::resolver::resolve_endpoint;

use super::InitOptions;
use super::key_source::KeySource;

/// The label of the generated configuration.
const LABEL: &str = "default";
/// Time allowed for all members together.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Whether one of the `--join` members accepts a replication request with the cluster key.
pub(super) async fn uses_shared_config(options: &InitOptions) -> bool {
    let Some(channel) = open_channel(options) else { return false };
    let probe = async |member| {
        for address in resolve_endpoint(member).await.unwrap_or_default() {
            let request = channel.request::<Response>(address, &Request::Status, &[], TIMEOUT);
            if Box::pin(request).await.is_ok() {
                return true;
            }
        }
        false
    };
    let probes: FuturesUnordered<_> = options.join.iter().map(&probe).collect();
    tokio::time::timeout(TIMEOUT, probes.any(std::future::ready)).await.unwrap_or(false)
}

/// Returns `None` without a valid key. An invalid key is reported when the file is written.
fn open_channel(options: &InitOptions) -> Option<Channel> {
    let is_stdout = options.file == Path::new(STANDARD_INPUT);
    let dir = if is_stdout { Path::new(".") } else { tidegate_config::base_dir(&options.file) };
    let keyring = KeySource::find(options, dir).ok()??.keyring;
    Channel::new(REPLICATION_PROTOCOL, LABEL, &keyring, Ipv4Addr::UNSPECIFIED.into()).ok()
}
