//! Renders the starter configuration. Every commented-out setting is valid when uncommented.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;

use super::{Contents, InitOptions};

pub(in crate::setup) const HEADER: &str = "\
# Validate this file with `tidegate check`. A running node reloads it automatically when it changes.
# Run `tidegate reload` to wait for the reload and see what changed.
";

const RULES_NOT_COPIED: &str = "# Rules are not copied from the cluster. Replace this section with the rules of an existing node.\n";

const RULES_HEADER: &str = "\
# The rules of a cluster. Preview a change with `tidegate apply --dry-run FILE`, and activate it on
# every node with `tidegate apply FILE`.
";

pub(in crate::setup) const SHARED_RULES: &str =
    "# The rules come from the cluster; change them with `tidegate apply`.\n";

pub(super) const NO_KEYS_NOTE: &str =
    "  # The key comes from TIDEGATE_CLUSTER_SECRET, which must be the same on every node.\n";

// A line continuation would strip the indentation of the first line.

/// The placeholder for a rule without backends.
const PLACEHOLDER_ROUTE: &str = "    protocol: http
    routes:
      # Placeholder response. Remove this route and list your backends below.
      - match: { path_prefix: / }
        respond: { status: 200, body: \"tidegate runs\\n\", content_type: text/plain }
    # backends: [\"10.0.1.1:8081\", \"10.0.1.2:8081\"]
    # balance: least_connections
";

const TCP_EXAMPLES: &str = "    # health_check: { type: http, path: /healthz, interval: 3s }          # default is a TCP connect check
    # rate_limit: { connections_per_second: 300, burst: 300 }            # per client IP, across the cluster
    # connection_limit: { per_client: 100 }
";

const PROTOCOL_EXAMPLE: &str = "    # protocol: http                                                     # enables routing by host and path, HTTP/2 and retries
";

const HTTP_EXAMPLES: &str = "    # health_check: { type: http, path: /healthz, interval: 3s }          # default is a TCP connect check
    # rate_limit: { requests_per_second: 300, burst: 300 }               # per client IP, across the cluster
    # retries: { on: [connect, refused, 502, 503], attempts: 2 }
    # compression: {}
    # backend_connection_limit: 100                                      # concurrent requests per backend
";

const STAGING_EXAMPLE: &str = "        # directory: letsencrypt-staging   # for testing: higher rate limits, but untrusted certificates\n";

const NO_CLUSTER_NOTE: &str = "
# To share rate limits, health status and bans between nodes, run `tidegate init --cluster` on the
# first node and `tidegate init --join ADDRESS --keys FILE` with its key file on each of the others.
";

/// The paths that the file refers to, which are written as given.
#[derive(Clone, Copy)]
pub(super) struct Paths<'a> {
    pub(super) state_dir: Option<&'a str>,
    pub(super) keys: Option<&'a Path>,
    pub(super) token: Option<&'a str>,
    pub(super) read_token: Option<&'a str>,
}

/// Renders the file for `options`.
pub(super) fn render(options: &InitOptions, paths: Paths<'_>) -> String {
    let header = if options.contents == Contents::Rules { RULES_HEADER } else { HEADER };
    let mut text = format!("{header}\n");
    match options.contents {
        Contents::Rules => add_rules(&mut text, options),
        Contents::Node | Contents::JoiningNode => {
            text += SHARED_RULES;
            if let Some(file) = paths.token {
                let _ = writeln!(text, "\nadmin:\n  token_file: {}", yaml_quote(file));
            }
            if let Some(file) = paths.read_token {
                let _ =
                    writeln!(text, "  read_token_file: {}   # for Prometheus", yaml_quote(file));
            }
            add_cluster(&mut text, options, paths.state_dir, paths.keys);
            text += "  shared_config: true\n";
        }
        Contents::NodeAndRules => {
            if let Some(dir) = paths.state_dir
                && !options.domains.is_empty()
            {
                let dir = yaml_quote(dir);
                let _ =
                    writeln!(text, "state_dir: {dir}   # stores the certificates and their keys\n");
            }
            add_rules(&mut text, options);
            if options.cluster {
                add_cluster(&mut text, options, paths.state_dir, paths.keys);
            } else {
                text += NO_CLUSTER_NOTE;
            }
        }
    }
    add_floating_ips(&mut text, &options.floating_ips);
    text
}

/// Appends the `rules:` section.
fn add_rules(text: &mut String, options: &InitOptions) {
    let note = if options.join.is_empty() { "" } else { RULES_NOT_COPIED };
    let is_https = !options.domains.is_empty();
    let is_http = options.http || is_https || options.backends.is_empty();
    let listen = yaml_quote(&options.listen.to_string());
    let is_dual_stack = options.listen.ip() == Ipv6Addr::UNSPECIFIED;
    let comment = if is_dual_stack { "   # IPv6 and IPv4" } else { "" };
    let _ = writeln!(text, "{note}rules:\n  - name: web\n    listen: {listen}{comment}");
    if is_https {
        add_acme(text, options);
        add_redirect(text, options.listen);
    }
    if options.backends.is_empty() {
        *text += PLACEHOLDER_ROUTE;
    } else {
        if is_http {
            *text += "    protocol: http\n    balance: least_connections\n";
        }
        if options.forwarding.is_kernel() {
            *text += "    forwarding: kernel\n";
        }
        *text += "    backends:\n";
        for backend in &options.backends {
            let _ = writeln!(text, "      - {}", yaml_quote(&backend.to_string()));
        }
    }
    *text += if is_http { HTTP_EXAMPLES } else { TCP_EXAMPLES };
    if !is_http && !options.forwarding.is_kernel() {
        *text += PROTOCOL_EXAMPLE;
    }
}

/// Appends the `tls:` section of an HTTPS site.
fn add_acme(text: &mut String, options: &InitOptions) {
    let domains: Vec<_> = options.domains.iter().map(|name| yaml_quote(name)).collect();
    let _ = writeln!(text, "    tls:\n      acme:\n        domains: [{}]", domains.join(", "));
    *text += "        # from_routes: true                # also orders certificates for the hosts of routes\n";
    match &options.email {
        Some(email) => _ = writeln!(text, "        email: {}", yaml_quote(email)),
        None => *text += "        # email: ops@example.com\n",
    }
    if options.domains.iter().any(|name| name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()) {
        *text += "        profile: shortlived                # required for IP addresses\n";
    }
    match &options.acme_directory {
        Some(directory) => _ = writeln!(text, "        directory: {}", yaml_quote(directory)),
        None => *text += STAGING_EXAMPLE,
    }
}

/// Appends `tls.plaintext`, which redirects port 80 to the HTTPS listener at `https`.
fn add_redirect(text: &mut String, https: SocketAddr) {
    let listen = yaml_quote(&SocketAddr::new(https.ip(), 80).to_string());
    *text += "      # Redirects HTTP to HTTPS.\n";
    let _ = writeln!(text, "      plaintext: {{ listen: {listen}, action: redirect }}");
}

/// Appends the `cluster:` section to `text`, with unset options as commented examples.
fn add_cluster(
    text: &mut String,
    options: &InitOptions,
    state_dir: Option<&str>,
    keys: Option<&Path>,
) {
    let is_ipv6 = |peer: &tidegate_base::common::Endpoint| {
        peer.literal().is_some_and(|address| address.is_ipv6())
    };
    let needs_ipv6 = options.join.iter().any(is_ipv6)
        || options.advertise.is_some_and(|address| address.is_ipv6());
    let host = if needs_ipv6 { "[::]" } else { "0.0.0.0" };
    let port = options.advertise.map_or(9090, |address| address.port());
    let _ = write!(
        text,
        "\ncluster:\n  bind_addr: \"{host}:{port}\"              # UDP and TCP; allow access only from other nodes\n"
    );
    let peers: Vec<String> =
        options.join.iter().map(|peer| yaml_quote(&peer.to_string())).collect();
    let comment = match peers.is_empty() {
        true => "   # empty on the first node; list the nodes that you add without `tidegate join`",
        false => "   # list several members, so that the node can join while one is down",
    };
    let _ = writeln!(text, "  peers: [{}]{comment}", peers.join(", "));
    if let Some(address) = options.advertise {
        let _ = writeln!(text, "  advertise_addr: \"{address}\"");
    } else if peers.is_empty() {
        *text += "  # advertise_addr: \"10.0.0.1:9090\"      # defaults to the address of the default route, or the host's only address\n";
    }
    match &options.node_name {
        Some(name) => _ = writeln!(text, "  node_name: {}", yaml_quote(name)),
        None => {
            *text += "  # node_name: lb1                       # defaults to the hostname and gossip port\n"
        }
    }
    // An HTTPS site has the top-level key.
    if let Some(dir) = state_dir
        && options.domains.is_empty()
    {
        let _ = writeln!(text, "  state_dir: {}", yaml_quote(dir));
    }
    match keys {
        Some(keys) => _ = writeln!(text, "  keys_file: {}", yaml_quote(&keys.to_string_lossy())),
        None => *text += NO_KEYS_NOTE,
    }
}

/// Appends the `floating_ips:` section, if there are any addresses.
fn add_floating_ips(text: &mut String, addresses: &[IpAddr]) {
    if !addresses.is_empty() {
        *text += "\nfloating_ips:   # keep this section the same on every node\n";
    }
    for address in addresses {
        let _ = writeln!(text, "  - address: \"{address}\"");
    }
}

/// Quotes `text` as a YAML string, and escapes `${` so that it is not expanded as a variable.
fn yaml_quote(text: &str) -> String {
    serde_json::Value::from(text.replace("${", "$${")).to_string()
}
