//! The `tls.acme:` section.

use std::collections::BTreeMap;

use tidegate_base::common::Endpoint;

use super::*;
use crate::scalars::url::Url;
use crate::schema::acme::{
    base64_key, directory, domain, email, hook_name, identifier, key_name, normalize_domain,
    propagation_delay,
};
use crate::schema::parsers::server_address;

/// The top-level `dns_hooks:`.
pub(super) type DnsHooks = BTreeMap<String, Option<PathBuf>>;
pub(super) const DNS_HOOKS: Kind = Kind::Map(hook_name, &PATH);

section! {
    struct Acme {
        domains: Items<Domain> => required_unless(OneOrMore(&Text(domain)), &["from_routes"]);
        from_routes: bool => optional(Bool);
        directory: String = "letsencrypt".to_owned()
            => guard(Text(directory), "certificates are ordered from Let's Encrypt");
        ca: Option<PathBuf> => guard(PATH, "every system CA is trusted");
        email: Option<String> => optional(Text(email));
        profile: Option<String> => optional(Text(identifier));
        challenges: Option<Items<ChallengeType>> => optional(Kind::NonEmptyList(&ChallengeType::KIND));
        eab: Option<Eab> => optional(Section(Eab::KEYS));
        dns: Option<AcmeDns> => optional(Section(AcmeDns::KEYS));
        on_demand: Option<OnDemand> => optional(Section(OnDemand::KEYS));
    }
}

section! {
    struct OnDemand {
        ask: Option<Scalar<Url>> => required(Text(any::<Url>));
        max_orders_per_hour: u32 = 60 => optional(Int(1, 1_000_000));
        /// Three hours of the default `max_orders_per_hour` leave 120 of Let's Encrypt's 300 orders.
        max_background_orders: u32 = 120 => optional(Int(0, 1_000_000));
        max_names: u32 = 50_000 => optional(Int(1, 200_000));
        max_asks_per_second: u32 = 200 => optional(Int(1, 1_000_000));
    }
}

section! {
    struct Eab {
        key_id: Option<String> => required(Text(identifier));
        key: Option<String> => required(Kind::Secret(base64_key));
    }
}

section! {
    struct AcmeDns {
        server: Option<Scalar<Endpoint>> => required_unless(Text(server_address::<53>), &["hook"]);
        key_name: Option<String> => required_unless(Text(key_name), &["hook"]);
        key: Option<String> => required_unless(Kind::Secret(base64_key), &["hook"]);
        algorithm: KeyAlgorithm = KeyAlgorithm::Sha256 => optional(KeyAlgorithm::KIND);
        hook: Option<String> => optional(Text(hook_name));
        propagation_delay: Scalar<Duration> = seconds(10) => optional(Text(propagation_delay));
    }
}

keywords! { enum ChallengeType { Http = "http-01", TlsAlpn = "tls-alpn-01", Dns = "dns-01" } }
keywords! {
    enum KeyAlgorithm { Sha256 = "hmac-sha256", Sha384 = "hmac-sha384", Sha512 = "hmac-sha512" }
}

/// The name of a certificate, in canonical form.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "String")]
pub(crate) struct Domain(pub(crate) String);

impl From<String> for Domain {
    fn from(name: String) -> Self {
        Domain(normalize_domain(&name))
    }
}
