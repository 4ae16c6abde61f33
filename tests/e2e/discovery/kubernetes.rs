//! A kube-apiserver with etcd. The node uses the service account from deploy/kubernetes.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::rollout::{Phase, roll_out};
use super::{
    CURL, IP, TIMEOUT, config, retry, shell, start_backend, start_server, wait_for_backends,
    wait_for_problem,
};
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{NGINX, Server, temp_dir};
use crate::harness::{Requirement, acquire_permit, binary, repo_root, run};
use crate::namespace::isolated;

const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const KUBECTL: &str =
    "kubectl -s https://127.0.0.1:6443 --token admin --certificate-authority apiserver.crt";
const ETCD: &str = "etcd --data-dir /var/run/etcd --listen-client-urls http://127.0.0.1:2379 \
    --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380";
const API_SERVER: &str = "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. \
    --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer=https://test \
    --service-account-key-file=key --service-account-signing-key-file=key \
    --service-cluster-ip-range=10.96.0.0/24";
/// Makes every watch start at a version that a restarted server no longer has.
const EXPIRING_PROXY: &str = "http { server { listen 127.0.0.1:6080; location / {
    if ($arg_watch) { set $args resourceVersion=1&$args; }
    proxy_pass https://127.0.0.1:6443;
} } }";
const TOOLS: [Requirement; 4] = [
    Requirement::Tool("kube-apiserver", "kubernetes-server"),
    Requirement::Tool("kubectl", "kubernetes-client"),
    Requirement::Tool("etcd", "etcd-server"),
    Requirement::Tool("openssl", "openssl"),
];

fn start_api_server(dir: &Path, options: &str) -> Server {
    let server = start_server(dir, 6443, &format!("{API_SERVER} {options}"));
    for path in ["readyz", "api/v1/namespaces/default"] {
        retry(dir, &format!("curl -skf --oauth2-bearer admin https://127.0.0.1:6443/{path}"));
    }
    server
}

fn apply_slice(dir: &Path, octet: u8, conditions: &Value) {
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": { "name": format!("web-{octet}"), "labels": { "kubernetes.io/service-name": "web" } },
        "ports": [{ "name": "metrics", "port": 81 }, { "name": "http", "port": 80 }],
        "endpoints": [{ "addresses": [format!("192.0.2.{octet}")], "conditions": conditions }],
    });
    retry(dir, &format!("echo '{slice}' | {KUBECTL} apply --server-side --validate=false -f -"));
}

#[test]
#[ignore = "release: needs etcd and kube-apiserver, and restarts the API server"]
fn follows_a_rollout_a_restart_a_rotated_token_and_an_expired_watch() {
    let requirements = [&TOOLS[..], &NGINX, &[Requirement::Root, CURL, IP]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    isolated(|| {
        let directory = temp_dir();
        let dir = directory.path();
        let sh = |script: &str| run(&mut shell(dir, script), TIMEOUT);
        sh(&format!("mount -t tmpfs tmpfs /var/run; mkdir -p {ACCOUNT_DIR}"));
        sh("openssl genrsa -out key 2048; echo admin,test,1,system:masters >tokens");
        let _etcd = start_server(dir, 2379, ETCD);
        let (api_server, _backend) = (start_api_server(dir, ""), start_backend(dir));
        let manifests = repo_root().join("deploy/kubernetes");
        // The server rejects Services until it has initialized its address range.
        retry(dir, &format!("{KUBECTL} create service clusterip web --tcp=80 --dry-run=server"));
        sh(&format!("{KUBECTL} apply --validate=strict --warnings-as-errors -k {manifests:?}"));
        let issue_token = format!("{KUBECTL} create token tidegate >{ACCOUNT_DIR}/token");
        sh(&format!("{issue_token}; cp apiserver.crt {ACCOUNT_DIR}/ca.crt"));
        apply_slice(dir, 1, &json!({}));

        let service = "kubernetes: default/web, port: http";
        // This configuration is invalid, so only the relaunch starts a node.
        let mut node = Node::launch(Host::local(), "n", "rules: none");
        node.kill();
        node.rewrite_config(&config("kubernetes: {}", service));
        let mut pod = Command::new(binary());
        pod.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env("KUBERNETES_SERVICE_PORT", "6443");
        node.relaunch_with(pod);
        node.wait_ready();
        wait_for_backends(&node, &[(1, "up")]);
        apply_slice(dir, 2, &json!({ "ready": true }));
        apply_slice(dir, 1, &json!({ "ready": false, "serving": true, "terminating": true }));
        wait_for_backends(&node, &[(1, "drain"), (2, "up")]);

        // A new service account invalidates the token.
        sh(&format!("{KUBECTL} delete sa tidegate; {KUBECTL} create sa tidegate"));
        drop(api_server);
        let _api_server = start_api_server(dir, "");
        wait_for_problem(&node, "401 Unauthorized", || {});
        wait_for_backends(&node, &[(1, "drain"), (2, "up")]);
        sh(&format!("{issue_token}; {KUBECTL} delete endpointslice web-1"));
        wait_for_backends(&node, &[(2, "up")]);

        let proxy = Server::nginx(([127, 0, 0, 1], 6080).into(), EXPIRING_PROXY);
        let keys = format!("server: 'http://{}', token_file: {ACCOUNT_DIR}/token", proxy.address);
        node.replace_config(&config(&format!("kubernetes: {{ {keys} }}"), service));
        node.signal(libc::SIGHUP);
        node.wait_for_log("watch expired");
        apply_slice(dir, 3, &json!({}));
        wait_for_backends(&node, &[(2, "up"), (3, "up")]);
    });
}

#[test]
#[ignore = "release: needs root, kube-apiserver and etcd"]
fn documented_apply_adds_both_https_ports_to_an_existing_service() {
    let Some(_permit) = acquire_permit(&[&TOOLS[..], &[Requirement::Root, CURL, IP]].concat())
    else {
        return;
    };
    isolated(|| {
        let directory = temp_dir();
        let dir = directory.path();
        let sh = |script: &str| run(&mut shell(dir, script), TIMEOUT);
        sh("mount -t tmpfs tmpfs /var/run");
        sh("openssl genrsa -out key 2048; echo admin,test,1,system:masters >tokens");
        let _etcd = start_server(dir, 2379, ETCD);
        let _api_server = start_api_server(dir, "");
        sh(&format!("mkdir deploy; cp -r {:?} deploy", repo_root().join("deploy/kubernetes")));
        retry(dir, &format!("{KUBECTL} apply -k deploy/kubernetes"));

        sh("sed -i 's/# \\(- .*port: 443\\)/\\1/' deploy/kubernetes/services.yaml");
        let apply = sh("grep -m 1 -o 'apply -.*deploy/kubernetes' deploy/kubernetes/README.md");
        sh(&format!("{KUBECTL} {}", apply.trim()));
        let protocols = "{.spec.ports[?(@.port==443)].protocol}";
        let get = format!("{KUBECTL} get service tidegate -o 'jsonpath={protocols}'");
        assert_eq!(sh(&get), "TCP UDP");
    });
}

#[test]
#[ignore = "needs root, kube-apiserver and etcd"]
fn rollout_with_a_client_certificate_and_a_service_port_loses_no_request() {
    let requirements = [&TOOLS[..], &[Requirement::Root, CURL, IP]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    isolated(|| {
        let (directory, certs) = (temp_dir(), Certs::generate());
        let dir = directory.path();
        let sh = |script: &str| run(&mut shell(dir, script), TIMEOUT);
        sh("mount -t tmpfs tmpfs /var/run");
        sh("openssl genrsa -out key 2048; echo admin,test,1,system:masters >tokens");
        let _etcd = start_server(dir, 2379, ETCD);
        let _api_server =
            start_api_server(dir, &format!("--client-ca-file={}", certs.path("ca.crt")));
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" },
            "spec": { "ports": [{ "name": "http", "port": 8000, "targetPort": 80 }] },
        });
        retry(dir, &format!("echo '{service}' | {KUBECTL} apply --validate=false -f -"));
        for (resource, verbs) in [("endpointslices", "list,watch"), ("services", "get")] {
            sh(&format!(
                "{KUBECTL} create role {resource} --resource={resource} --verb={verbs}
                 {KUBECTL} create rolebinding {resource} --role={resource} --group=system:authenticated"
            ));
        }
        let discovery = format!(
            "kubernetes: {{ server: 'https://127.0.0.1:6443', ca: {:?}, {} }}",
            dir.join("apiserver.crt"),
            certs.yaml_pair("client.a")
        );
        let terminating = json!({ "ready": false, "serving": true, "terminating": true });
        let config = config(&discovery, "kubernetes: default/web, port: 8000");
        roll_out(dir, &config, |octet, phase| match phase {
            Phase::Starting => apply_slice(dir, octet, &json!({ "ready": false })),
            Phase::Ready => apply_slice(dir, octet, &json!({ "ready": true })),
            Phase::Terminating => apply_slice(dir, octet, &terminating),
            Phase::Gone => _ = sh(&format!("{KUBECTL} delete endpointslice web-{octet}")),
        });
    });
}
