//! The commands that the demo suggests.

use std::fmt::Write as _;

use super::{CONNECTION_RATE_LIMIT, NODE_COUNT, Ports, REQUEST_LIMIT, WINDOW_SECS, node_ip};

const TITLE: &str =
    "tidegate demo: three nodes and three backends in one process. Ctrl-C stops it.\n";

/// Something to try, with its commands.
struct Step {
    title: String,
    commands: Vec<String>,
}

impl Step {
    fn new<const N: usize>(title: &str, commands: [String; N]) -> Step {
        Step { title: title.to_owned(), commands: commands.into() }
    }
}

/// The first steps, which fit a terminal of 80 columns and 24 rows.
pub(super) fn short(program: &str, ports: &Ports, dashboard: &str) -> String {
    let mut steps = first_steps(ports, dashboard);
    steps.extend(limit_steps(ports));
    steps.push(stop_a_node(program, ports));
    steps.push(Step::new(
        "For routing, caching, overload and operations, restart the demo with",
        [format!("{program} demo --all")],
    ));
    format!("{TITLE}{}", render(&steps))
}

/// Every address and every step.
pub(super) fn complete(program: &str, ports: &Ports, dashboard: &str) -> String {
    let mut steps = first_steps(ports, dashboard);
    // Routing comes first, because it shares the request limit that the next step exhausts.
    steps.push(route_by_path(ports));
    steps.extend(limit_steps(ports));
    steps.extend(http_steps(program, ports));
    steps.extend(operation_steps(program, ports));
    let Ports { web, limited, routed, cached, busy, sample, admin, gossip, .. } = ports;
    format!(
        "{TITLE}\nThe nodes n1 to n3 have the addresses 127.0.0.1 to 127.0.0.3, and these ports:\n  \
         web {web}, limited {limited}, routed {routed}, cached {cached}, busy {busy}, sample {sample},\n  \
         admin {admin}, gossip {gossip}\n{}",
        render(&steps)
    )
}

fn render(steps: &[Step]) -> String {
    let mut text = String::new();
    for step in steps {
        let _ = writeln!(text, "\n{}:", step.title);
        for command in &step.commands {
            let _ = writeln!(text, "    {command}");
        }
    }
    text
}

/// The dashboard and load balancing.
fn first_steps(ports: &Ports, dashboard: &str) -> Vec<Step> {
    let web = ports.web;
    vec![
        Step::new("Open the dashboard, which already shows sample traffic", [dashboard.to_owned()]),
        Step::new(
            "In another terminal, send a request to each node",
            [format!("curl http://127.0.0.1:{web} http://127.0.0.2:{web} http://127.0.0.3:{web}")],
        ),
    ]
}

fn route_by_path(ports: &Ports) -> Step {
    let url = format!("http://127.0.0.1:{}", ports.routed);
    Step::new(
        "Route by path; /apiA goes to backend1, and /apiB to the others without its prefix",
        [format!("curl {url}/apiA/users {url}/apiB/users")],
    )
}

/// The cluster-wide rate limits.
fn limit_steps(ports: &Ports) -> Vec<Step> {
    let Ports { limited, routed, .. } = ports;
    // A window may end during the loop, so send more than two windows' worth, even if a node has left.
    let rounds = 2 * REQUEST_LIMIT / (NODE_COUNT - 1) + 1;
    vec![
        Step::new(
            &format!(
                "Exceed the cluster-wide limit of {REQUEST_LIMIT} requests per {WINDOW_SECS} seconds, and get 429"
            ),
            [format!(
                "for i in $(seq {rounds}); do for n in 1 2 3; do curl -s -o /dev/null \
                 -w '%{{http_code}} ' http://127.0.0.$n:{routed}/apiA; done; done; echo"
            )],
        ),
        Step::new(
            &format!(
                "Exceed the cluster-wide limit of {CONNECTION_RATE_LIMIT} connections per second"
            ),
            [format!(
                "(for i in $(seq 6); do for n in 1 2 3; do {{ curl -s http://127.0.0.$n:{limited} \
                 || echo refused by 127.0.0.$n; }} & done; done; wait)"
            )],
        ),
    ]
}

/// Caching and overload protection.
fn http_steps(program: &str, ports: &Ports) -> Vec<Step> {
    let Ports { cached, busy, .. } = ports;
    let admin = admin_option(0, ports);
    let cached_url = format!("http://127.0.0.1:{cached}/max-age/300");
    let work_url = format!("http://127.0.0.1:{busy}/work/100ms");
    vec![
        Step::new(
            "Cache a response; Cache-Status shows a miss (fwd=uri-miss) and then a hit",
            [format!("curl -i {cached_url}"), format!("curl -i {cached_url}")],
        ),
        Step::new(
            "Show whether a URL is cached on each node and, if not, why",
            [format!("{program} cache explain {cached_url} --all-nodes {admin}")],
        ),
        Step::new("Purge it on all nodes", [format!("{program} purge {cached_url} {admin}")]),
        Step::new(
            "Send twice a backend's capacity; the crawler is shed while you are served",
            [format!(
                "({program} bench http {work_url} -H 'User-Agent: crawler' --rate 80 \
                 --connections 200 --duration 15s & sleep 7; for i in 1 2 3 4 5; do curl -s \
                 -o /dev/null -w 'your request: %{{http_code}} in %{{time_total}} s\\n' {work_url}; \
                 sleep 1; done; wait)"
            )],
        ),
    ]
}

/// Inspecting and changing the cluster.
fn operation_steps(program: &str, ports: &Ports) -> Vec<Step> {
    let admin = admin_option(0, ports);
    let command = |arguments: &str| format!("{program} {arguments} {admin}");
    vec![
        Step::new(
            "Show requests, errors and latency per route, and the cache's hit ratio",
            [command("rules")],
        ),
        Step::new(
            "Show backend health votes, rate limits and node status",
            [command("backends"), command("limits"), command("status")],
        ),
        Step::new(
            "Take a backend out of service on all nodes, and put it back",
            [command("drain backend3"), command("undrain backend3")],
        ),
        stop_a_node(program, ports),
        Step::new(
            "Monitor the cluster in the terminal or with Prometheus",
            [command("top"), format!("curl http://127.0.0.1:{}/metrics", ports.admin)],
        ),
    ]
}

fn stop_a_node(program: &str, ports: &Ports) -> Step {
    Step::new(
        "Stop one node; the others notice within a second and keep serving",
        [
            format!("{program} leave {}", admin_option(NODE_COUNT - 1, ports)),
            format!("{program} members {}", admin_option(0, ports)),
        ],
    )
}

fn admin_option(node_index: usize, ports: &Ports) -> String {
    format!("--admin http://{}:{}", node_ip(node_index), ports.admin)
}
