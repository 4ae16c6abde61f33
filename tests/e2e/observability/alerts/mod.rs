//! Triggers every alert in deploy/prometheus/rules.yaml from a real failure.
//!
//! Each scenario starts real nodes, scrapes them while they are healthy, breaks something and scrapes
//! them again. promtool then evaluates the rules over those scrapes in simulated time.

mod certificates;
mod cluster;
mod grafana;
mod kernel;
mod node;
pub(crate) mod replay;
mod traffic;

use std::collections::BTreeSet;

use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, paced, wait_until};

pub(crate) const PROMTOOL: Requirement = Requirement::Tool("promtool", "prometheus");
const CURL: Requirement = Requirement::Tool("curl", "curl");
const IP: Requirement = Requirement::Tool("ip", "iproute2");
const NFT: Requirement = Requirement::Tool("nft", "nftables");

/// Defines a test for each `module::scenario [requirements] => [alerts that must fire]`. An alert may
/// carry label matchers.
macro_rules! scenarios {
    ($($module:ident::$scenario:ident [$($need:expr),*] => [$($alert:literal),+ $(,)?];)+) => {
        const COVERED: &[&str] = &[$($($alert),+),+];

        $(
            #[test]
            #[ignore = "needs promtool: run with cargo test --test e2e -- --ignored"]
            fn $scenario() {
                let Some(_permit) = acquire_permit(&[PROMTOOL, $($need),*]) else { return };
                $module::$scenario().assert_fires(&[$($alert),+]);
            }
        )+
    };
}

scenarios! {
    traffic::all_backends_stop [] => [
        r#"TidegateNoBackend{rule="tcp"}"#,
        r#"TidegateNoBackend{rule="http"}"#,
        r#"TidegateNoBackend{rule="http/default"}"#,
        r#"TidegateNoBackend{rule="routed/app"}"#,
        r#"TidegateBackendDown{rule="tcp"}"#,
        r#"TidegateSessionsFail{rule="tcp"}"#,
        r#"TidegateRequestsFail{rule="http"}"#,
    ];
    traffic::backend_returns_errors [] => [
        r#"TidegateRequestsFail{rule="http"}"#,
        r#"TidegateCircuitOpen{rule="http"}"#,
    ];
    traffic::backend_stays_ejected [] => [r#"TidegateBackendEjected{rule="tcp"}"#];
    traffic::quiet_route_fails [] => [r#"TidegateRouteFails{rule="site",route="blog"}"#];
    traffic::grpc_calls_fail [CURL] => [r#"TidegateRequestsFail{rule="grpc"}"#];
    traffic::backend_restarts_in_a_loop [] => [r#"TidegateBackendFlaps{rule="tcp"}"#];
    traffic::tcp_rule_runs_out_of_ports [Requirement::Root, IP] => ["TidegateNoLocalPort"];
    traffic::http_rule_runs_out_of_ports [Requirement::Root, IP] => ["TidegateNoLocalPort"];
    traffic::clients_overflow_the_limit_table [] => [r#"TidegateLimitTableFull{rule="http/app"}"#];

    node::only_node_dies [] => [r#"TidegateNoNode{job="tidegate"}"#];
    node::descriptors_run_out [] => [r#"TidegateAcceptPauses{cause="emfile"}"#, "TidegateDescriptorShortage"];
    node::silent_clients_fill_the_handshake_slots [] => [r#"TidegateAcceptPauses{cause="max_handshakes"}"#];
    node::stalled_responses_fill_the_memory [] => ["TidegateMemoryPressure"];
    node::configuration_becomes_invalid [] => ["TidegateConfigRefused"];
    node::jwt_issuer_is_unreachable [] => ["TidegateJwksFetchFailed"];
    node::discovery_api_is_unreachable [] => [r#"TidegateDiscoveryFails{source="consul:web"}"#];
    node::access_log_disk_is_full [] => ["TidegateAccessLogDropped"];

    certificates::certificate_is_not_renewed [] => [r#"TidegateCertificateExpires{kind="certificate"}"#];
    certificates::certificate_and_ca_have_expired [] => [
        r#"TidegateCertificateEnds{kind="certificate"}"#,
        r#"TidegateCertificateEnds{kind="authority"}"#,
    ];
    certificates::crl_and_ocsp_response_are_stale [] => [
        r#"TidegateRevocationsOverdue{kind="revocation_list"}"#,
        r#"TidegateRevocationsOverdue{kind="ocsp_response"}"#,
    ];
    certificates::new_key_does_not_match [] => ["TidegateCertificatesRefused"];
    certificates::ask_endpoint_is_unreachable [CURL] => [r#"TidegateOnDemandFails{result="ask_failed"}"#];
    certificates::acme_ca_is_unreachable [] => [
        r#"TidegateAcmeOrderFailed{reason="unavailable"}"#,
        "TidegateAcmePlaceholder",
    ];

    cluster::only_peer_dies [] => ["TidegateNodeFailed", "TidegateNodeAlone"];
    cluster::listed_peer_shuts_down [] => ["TidegateNodeMissing"];
    cluster::running_peer_is_not_scraped [] => ["TidegateNodeNotScraped"];
    cluster::one_node_gets_another_configuration [] => ["TidegateConfigDrift"];
    cluster::two_nodes_share_a_name [] => ["TidegateDuplicateNode"];
    cluster::two_nodes_advertise_one_address [] => ["TidegateDuplicateNode"];
    cluster::state_is_copied_with_encrypted_gossip [] => ["TidegateClonedNode"];
    cluster::state_is_copied_with_plaintext_gossip [] => ["TidegateClonedNode"];
    cluster::another_cluster_lists_this_node [] => [r#"TidegateGossipDropped{reason="bad_seal"}"#];
    cluster::migration_to_keys_is_not_finished [] => ["TidegateGossipPlaintext"];
    cluster::floating_ip_lists_no_node [] => ["TidegateFloatingIpUnheld"];
    cluster::state_directory_breaks [] => ["TidegateStateNotWritten"];

    kernel::host_stops_forwarding [Requirement::Root, IP, NFT] => ["TidegateKernelUnavailable"];
    kernel::standby_cannot_fetch_flows [Requirement::Root, IP, NFT] => ["TidegateKernelStandbyBehind"];
}

#[test]
#[ignore = "needs promtool: run with cargo test --test e2e -- --ignored"]
fn node_in_maintenance_raises_no_alert() {
    let Some(_permit) = acquire_permit(&[PROMTOOL]) else { return };
    cluster::peer_in_maintenance_breaks().assert_silent();
}

#[test]
fn every_alert_has_a_scenario() {
    let covered: BTreeSet<&str> =
        COVERED.iter().map(|alert| replay::split_series(alert).0).collect();
    let shipped = replay::shipped_alerts();
    assert_eq!(covered, shipped.keys().map(String::as_str).collect());
}

/// Starts a node with a single worker and waits until it is ready.
fn start_node(name: &str, config: &str) -> Node {
    Node::start(Host::local(), name, &format!("workers: 1\n{config}"))
}

/// Waits until the sum of the matching series satisfies `predicate`.
#[track_caller]
fn wait_for_metric(node: &Node, metric: &str, labels: &[&str], predicate: impl Fn(f64) -> bool) {
    let description = format!("{metric}{labels:?} of {} reaches the expected value", node.name);
    let poll = || node.metric(metric, labels).filter(|value| predicate(*value));
    wait_until(&description, 3 * DEFAULT_TIMEOUT, paced(poll));
}
