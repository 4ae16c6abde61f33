//! Pebble, behind the proxy that nodes use as their CA.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, ServerConfig};
use serde_json::json;

use super::client::{Connection, provider, trusting};
use super::front::{Extensions, FINALIZE, Front, NEW_ACCOUNT, NEW_ORDER};
use super::site::{GATEWAY, wait_for};
use crate::harness::server::{Server, path_string, temp_dir};
use crate::harness::{RECENT_PEBBLE, free_port};

/// The Base64 key for external account binding. Its ID is `k1`.
pub(crate) const EAB_KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";

pub(crate) struct CaOptions {
    /// The lifetime of certificates in seconds.
    pub(crate) lifetime: u64,
    pub(crate) requires_eab: bool,
    pub(crate) reuses_authorizations: bool,
    pub(crate) extensions: Extensions,
    /// The port of the DNS server on [`GATEWAY`] that validation uses.
    pub(crate) dns_port: u16,
}

impl Default for CaOptions {
    fn default() -> Self {
        CaOptions {
            lifetime: 7 * 86_400,
            requires_eab: false,
            reuses_authorizations: false,
            extensions: Extensions::Hidden,
            dns_port: 53,
        }
    }
}

pub(crate) struct Ca {
    front: Option<Front>,
    pebble: Server,
    address: SocketAddr,
    extensions: Extensions,
    /// The TLS settings of the API, and the file with the CA that nodes verify it with.
    api_server: ServerConfig,
    api_client: Arc<ClientConfig>,
    api_root: String,
    /// Trusts the certificates that this CA issues.
    pub(crate) trust: Arc<ClientConfig>,
    /// A trust store for both the API and the issued certificates.
    pub(crate) roots_pem: String,
}

impl Ca {
    pub(crate) fn start(options: &CaOptions) -> Ca {
        let mut ca = Ca::start_unreachable(options);
        ca.set_reachable(true);
        ca
    }

    /// Starts Pebble, but leaves the port of the directory closed.
    pub(crate) fn start_unreachable(options: &CaOptions) -> Ca {
        let mut root = CertificateParams::default();
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        root.distinguished_name.push(DnType::CommonName, "API root");
        let root = CertifiedIssuer::self_signed(root, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let leaf = CertificateParams::new([GATEWAY.to_string()]).unwrap();
        let leaf = leaf.signed_by(&key, &root).unwrap();

        let [address, listen, management]: [SocketAddr; 3] =
            [(); 3].map(|()| (GATEWAY, free_port(GATEWAY)).into());
        let config = json!({"pebble": {
            "listenAddress": listen, "managementListenAddress": management,
            "certificate": "cert.pem", "privateKey": "key.pem", "httpPort": 80, "tlsPort": 443,
            "certificateValidityPeriod": options.lifetime,
            "profiles": {"test": {"description": "Test", "validityPeriod": options.lifetime}},
            "retryAfter": {"authz": 1, "order": 1},
            "externalAccountBindingRequired": options.requires_eab,
            "externalAccountMACKeys": {"k1": EAB_KEY},
        }});
        let dir = temp_dir();
        for (name, content) in [
            ("root.pem", root.pem()),
            ("cert.pem", leaf.pem()),
            ("key.pem", key.serialize_pem()),
            ("pebble.json", config.to_string()),
        ] {
            fs::write(dir.path().join(name), content).unwrap();
        }
        let mut command = Command::new(match options.extensions {
            Extensions::Native => RECENT_PEBBLE.into(),
            _ => std::env::var_os("PEBBLE_BIN").unwrap_or("pebble".into()),
        });
        command.args(["-config", "pebble.json", "-dnsserver"]);
        command.arg(format!("{GATEWAY}:{}", options.dns_port)).current_dir(dir.path());
        // Random nonce rejections would make the request counts vary.
        command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0");
        command.env("PEBBLE_AUTHZREUSE", if options.reuses_authorizations { "100" } else { "0" });
        let api_root = path_string(&dir.path().join("root.pem"));
        let pebble = Server::launch(command, listen, dir);

        let api_client = trusting(&root.pem());
        let (_, issuing_root) = wait_for("Pebble's root certificate", || {
            let connection = Connection::open(management, &GATEWAY.to_string(), &api_client);
            connection.and_then(|mut connection| connection.get("/roots/0")).ok()
        });
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        Ca {
            front: None,
            pebble,
            address,
            extensions: options.extensions,
            api_server: builder.with_single_cert(vec![leaf.der().clone()], key.into()).unwrap(),
            api_client,
            api_root,
            trust: trusting(&issuing_root),
            roots_pem: root.pem() + &issuing_root,
        }
    }

    /// Opens or closes the port of the directory. Either discards the recorded requests.
    pub(crate) fn set_reachable(&mut self, is_reachable: bool) {
        self.front = None;
        self.front = is_reachable.then(|| {
            let pebble = (self.pebble.address, Arc::clone(&self.api_client));
            Front::start((self.address, self.api_server.clone()), pebble, self.extensions)
        });
    }

    pub(crate) fn front(&self) -> &Front {
        self.front.as_ref().expect("the CA is reachable")
    }

    /// The URL of the directory.
    pub(crate) fn directory(&self) -> String {
        format!("https://{}/dir", self.address)
    }

    /// The `acme` section for `names`. `extra` has further entries, each preceded by a comma.
    pub(crate) fn section(&self, names: &[&str], extra: &str) -> String {
        let (directory, root) = (self.directory(), &self.api_root);
        format!("acme: {{ domains: {names:?}, directory: {directory:?}, ca: {root:?}{extra} }}")
    }

    /// The number of accounts, orders and certificates that have been created.
    pub(crate) fn counts(&self) -> [usize; 3] {
        [NEW_ACCOUNT, NEW_ORDER, FINALIZE].map(|endpoint| self.front().accepted(endpoint).len())
    }

    pub(crate) fn log(&self) -> String {
        self.pebble.output()
    }

    /// Whether Pebble itself provides renewal information.
    pub(crate) fn has_renewal_info(&self) -> bool {
        let api = Connection::open(self.pebble.address, &GATEWAY.to_string(), &self.api_client);
        let (status, directory) = api.unwrap().get("/dir").unwrap();
        assert_eq!(status, 200, "{directory}");
        directory.contains("renewalInfo")
    }
}
