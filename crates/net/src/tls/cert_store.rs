//! The server certificates of a terminator, selected by server name (SNI).
//!
//! A source builds the complete list and swaps it in, so a handshake sees either the old list or the
//! new one and never takes a lock. Managed certificates are renewed individually, in their slots.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::SignatureScheme;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::managed::{OnDemandCertificates, Slot};
use super::material::Certificate;
use super::plan::ServedPlan;
use tidegate_base::common::time;

/// A replaceable set of server certificates. Full handshakes fail while the store is empty.
#[derive(Debug, Default)]
pub(super) struct CertificateStore {
    configured: ArcSwap<Indexes>,
    /// Set if the rule serves on-demand names.
    pub(super) on_demand: ArcSwapOption<OnDemandCertificates>,
}

#[derive(Debug, Default)]
struct Indexes {
    files: NameIndex,
    /// Earlier certificates, which stand in for invalid files and for pending ACME certificates.
    fallbacks: NameIndex,
    managed: ManagedIndex,
    /// The fallbacks of the first managed name, for clients that send no name or an unknown one.
    managed_default_fallbacks: Vec<Arc<Certificate>>,
}

impl CertificateStore {
    /// Atomically replaces all certificates. The default is the first of `files` if
    /// `has_default_file`, or else the first of `managed`.
    pub(super) fn replace(
        &self,
        files: &[ServedPlan],
        fallbacks: &[ServedPlan],
        managed: Vec<(String, Slot)>,
        has_default_file: bool,
    ) {
        let fallbacks = NameIndex::new(fallbacks, has_default_file);
        let of_default = managed.iter().take(1).flat_map(|(name, _)| fallbacks.matching(name));
        let managed_default_fallbacks = of_default.cloned().collect();
        self.configured.store(Arc::new(Indexes {
            files: NameIndex::new(files, has_default_file),
            fallbacks,
            managed_default_fallbacks,
            managed: ManagedIndex::new(managed),
        }));
    }

    /// Whether the certificate for clients without SNI depends on the address they connect to.
    pub(super) fn has_several_addresses(&self) -> bool {
        self.configured.load().managed.addresses.len() > 1
    }

    /// Selects by exact name, then by wildcard, then a fallback, an on-demand name or the default.
    /// At each step, a certificate file takes precedence over a managed certificate. Expired
    /// certificates, files that are not valid yet, and then placeholders come just before the default.
    fn select(&self, hello: &ClientHello<'_>, local: Option<IpAddr>) -> Option<Arc<CertifiedKey>> {
        if let Some(on_demand) = &*self.on_demand.load()
            && let Some(name) = hello.server_name()
        {
            on_demand.record_use(name, time::unix_ms());
        }
        self.select_for(hello.server_name(), hello.signature_schemes(), local)
    }

    /// Selects the certificate for a client that requests `name` and supports `schemes`.
    pub(super) fn select_for(
        &self,
        name: Option<&str>,
        schemes: &[SignatureScheme],
        local: Option<IpAddr>,
    ) -> Option<Arc<CertifiedKey>> {
        let index = self.configured.load();
        let Indexes { files, fallbacks, managed, managed_default_fallbacks } = &**index;
        let now_ms = time::unix_ms();
        let from_files = |candidates: &[Arc<Certificate>], min_expiry_ms: u64| {
            let selected = select_file(candidates, schemes, min_expiry_ms)?;
            Some(Arc::clone(selected.certified_key_at(now_ms)))
        };
        let by_name = match name.map(str::to_ascii_lowercase) {
            None => managed.for_address(local).and_then(|slot| slot.current()),
            Some(name) => {
                let suffix = name.find('.').map(|dot| &name[dot..]);
                let matching = |min_expiry_ms| {
                    (files.exact.get(&name).and_then(|exact| from_files(exact, min_expiry_ms)))
                        .or_else(|| managed.exact.get(&name)?.issued(min_expiry_ms))
                        .or_else(|| from_files(files.wildcard.get(suffix?)?, min_expiry_ms))
                        .or_else(|| managed.wildcard.get(suffix?)?.issued(min_expiry_ms))
                };
                // Prefer a valid certificate, then one that is out of date, and then a placeholder.
                let fallback = |candidates: &[Arc<Certificate>]| {
                    if self.has_valid_on_demand(&name, now_ms) {
                        None
                    } else {
                        from_files(candidates, now_ms)
                    }
                };
                matching(now_ms)
                    .or_else(|| fallback(fallbacks.exact.get(&name)?))
                    .or_else(|| fallback(fallbacks.wildcard.get(suffix?)?))
                    .or_else(|| self.on_demand_certificate(&name))
                    .or_else(|| matching(IGNORE_DATES))
                    .or_else(|| managed.exact.get(&name)?.current())
                    .or_else(|| managed.wildcard.get(suffix?)?.current())
            }
        };
        by_name
            .or_else(|| from_files(&files.default, now_ms))
            .or_else(|| from_files(&fallbacks.default, now_ms))
            .or_else(|| managed.default.as_ref()?.issued(now_ms))
            .or_else(|| from_files(managed_default_fallbacks, now_ms))
            .or_else(|| from_files(&files.default, IGNORE_DATES))
            .or_else(|| managed.default.as_ref()?.current())
    }

    /// Whether a certificate is configured for the lowercase `name`, apart from the default. Clients
    /// send no name for an IP address, so `None` matches a managed certificate for any address.
    pub(super) fn has_name(&self, name: Option<&str>) -> bool {
        let index = self.configured.load();
        let Indexes { files, fallbacks, managed, .. } = &**index;
        let Some(name) = name else { return !managed.addresses.is_empty() };
        let has_wildcard = |suffix: &str| {
            files.wildcard.contains_key(suffix) || managed.wildcard.contains_key(suffix)
        };
        files.exact.contains_key(name)
            || managed.exact.contains_key(name)
            || name.find('.').is_some_and(|dot| has_wildcard(&name[dot..]))
            || fallbacks.matching(name).next().is_some()
            || self.on_demand_certificate(name).is_some()
    }

    /// Whether the rule has `on_demand`, and no certificate covers the lowercase `name`. A
    /// certificate covers names only while it is valid.
    pub(super) fn needs_on_demand(&self, name: &str) -> bool {
        let on_demand = self.on_demand.load();
        let Some(on_demand) = on_demand.as_deref() else { return false };
        let (index, now_ms) = (self.configured.load(), time::unix_ms());
        let Indexes { files, fallbacks, managed, .. } = &**index;
        // A name in `domains` has its own orders, and cannot become an on-demand name.
        if managed.exact.contains_key(name) || on_demand.covers(name, now_ms) {
            return false;
        }
        let suffix = name.find('.').map_or("", |dot| &name[dot..]);
        // A wildcard already covers its names while it waits for its first certificate.
        if let Some(slot) = managed.wildcard.get(suffix)
            && (slot.issued(now_ms).is_some() || slot.issued(IGNORE_DATES).is_none())
        {
            return false;
        }
        // A fallback covers a name only in place of a configured file. Otherwise it awaits an order.
        if files.matching(name).next().is_none() {
            return true;
        }
        let mut matching = files.matching(name).chain(fallbacks.matching(name));
        !matching.any(|file| file.is_valid_at(now_ms))
    }

    /// Whether the lowercase `name` has a valid fallback.
    pub(super) fn has_fallback(&self, name: &str) -> bool {
        let (index, now_ms) = (self.configured.load(), time::unix_ms());
        index.fallbacks.matching(name).any(|fallback| fallback.is_valid_at(now_ms))
    }

    fn has_valid_on_demand(&self, name: &str, now_ms: u64) -> bool {
        self.on_demand.load().as_deref().is_some_and(|on_demand| on_demand.covers(name, now_ms))
    }

    fn on_demand_certificate(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.on_demand.load().as_deref()?.certificate(name)
    }
}

/// Stands in for the current time to select a last resort, whose dates do not matter.
const IGNORE_DATES: u64 = 0;

/// The first of `candidates` that is valid at `at_ms` and can sign with one of `schemes`. The
/// schemes are ignored if no candidate supports them.
fn select_file<'c>(
    candidates: &'c [Arc<Certificate>],
    schemes: &[SignatureScheme],
    at_ms: u64,
) -> Option<&'c Arc<Certificate>> {
    let is_supported =
        |cert: &Arc<Certificate>| cert.certified_key().key.choose_scheme(schemes).is_some();
    let ignores_schemes = !candidates.iter().any(is_supported);
    candidates.iter().find(|cert| {
        let is_valid = at_ms == IGNORE_DATES || cert.is_valid_at(at_ms);
        is_valid && (ignores_schemes || is_supported(cert))
    })
}

impl ResolvesServerCert for CertificateStore {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.select(&hello, None)
    }
}

/// Selects the certificate for one connection, whose local address is known.
#[derive(Debug)]
pub(super) struct StoreAtAddress(pub(super) Arc<CertificateStore>, pub(super) IpAddr);

impl ResolvesServerCert for StoreAtAddress {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.select(&hello, Some(self.1))
    }
}

/// The slots of a rule's managed certificates.
#[derive(Debug, Default)]
struct ManagedIndex {
    exact: HashMap<String, Slot>,
    /// Keyed by the suffix after the `*`, including the dot.
    wildcard: HashMap<String, Slot>,
    addresses: HashMap<IpAddr, Slot>,
    first_ipv4: Option<Slot>,
    first_ipv6: Option<Slot>,
    default: Option<Slot>,
}

impl ManagedIndex {
    fn new(slots: Vec<(String, Slot)>) -> ManagedIndex {
        let default = slots.first().map(|(_, slot)| Arc::clone(slot));
        let mut index = ManagedIndex { default, ..ManagedIndex::default() };
        for (name, slot) in slots {
            if let Ok(address) = name.parse::<IpAddr>() {
                let first =
                    if address.is_ipv4() { &mut index.first_ipv4 } else { &mut index.first_ipv6 };
                first.get_or_insert_with(|| Arc::clone(&slot));
                index.addresses.insert(address, slot);
            } else if let Some(suffix) = name.strip_prefix('*') {
                index.wildcard.insert(suffix.to_owned(), slot);
            } else {
                index.exact.insert(name, slot);
            }
        }
        index
    }

    /// The slot for a client without SNI. Behind NAT, `local` is not among the names, and the first
    /// address of its family is the best guess.
    fn for_address(&self, local: Option<IpAddr>) -> Option<&Slot> {
        let (same_family, other_family) = match local {
            Some(IpAddr::V6(_)) => (&self.first_ipv6, &self.first_ipv4),
            _ => (&self.first_ipv4, &self.first_ipv6),
        };
        let exact = local.and_then(|local| self.addresses.get(&local));
        exact.or(same_family.as_ref()).or(other_family.as_ref())
    }
}

/// Certificate files by lowercase server name. A name can have one certificate per key type.
#[derive(Debug, Default)]
struct NameIndex {
    exact: HashMap<String, Vec<Arc<Certificate>>>,
    /// Keyed by the suffix after the `*`, including the dot.
    wildcard: HashMap<String, Vec<Arc<Certificate>>>,
    /// Used when the client sends no server name or an unknown one.
    default: Vec<Arc<Certificate>>,
}

impl NameIndex {
    fn new(plans: &[ServedPlan], has_default: bool) -> NameIndex {
        let mut index = NameIndex::default();
        // The default is the first certificate, plus any for the same names with another key type.
        let default_names =
            if has_default { plans.first().map(ServedPlan::server_names) } else { None };
        let defaults = plans.iter().filter(|plan| Some(plan.server_names()) == default_names);
        index.default.extend(defaults.map(|plan| Arc::clone(&plan.certificate)));
        // A configured `server_name` takes precedence over a name found in a certificate.
        let (explicit, implicit): (Vec<_>, Vec<_>) =
            plans.iter().partition(|plan| plan.server_name.is_some());
        for plan in explicit.into_iter().chain(implicit) {
            for name in plan.server_names() {
                match name.strip_prefix('*') {
                    Some(suffix) => index.wildcard.entry(suffix.to_owned()),
                    None => index.exact.entry(name),
                }
                .or_default()
                .push(Arc::clone(&plan.certificate));
            }
        }
        index
    }

    /// The certificates for `name` and for its wildcard.
    fn matching(&self, name: &str) -> impl Iterator<Item = &Arc<Certificate>> {
        let wildcard = name.find('.').and_then(|dot| self.wildcard.get(&name[dot..]));
        self.exact.get(name).into_iter().chain(wildcard).flatten()
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;

    use super::*;
    use crate::tls::testing::{presented_certificate, write_self_signed};
    use crate::tls::{
        CertificateFiles, ManagedCertificates, TerminatePlan, Terminator, TicketKeys, TlsVersion,
    };

    fn issue_certificate(names: &[&str]) -> (ServedPlan, CertificateDer<'static>) {
        let dir = tempfile::tempdir().unwrap();
        let der = write_self_signed(dir.path(), names);
        let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
        let certificate = Certificate::read(CertificateFiles { cert, key, ocsp: None }).unwrap();
        (ServedPlan { server_name: None, certificate: Arc::new(certificate) }, der)
    }

    fn build_terminator(certificates: Vec<ServedPlan>) -> Terminator {
        let min_version = TlsVersion::Tls12;
        let plan = TerminatePlan { certificates, clients: None, min_version, alpn: Vec::new() };
        Terminator::new(&plan, TicketKeys::new().ticketer(b"")).unwrap()
    }

    /// Installs a new managed certificate for `name`.
    fn install(managed: &ManagedCertificates, name: &str) -> CertificateDer<'static> {
        let (plan, der) = issue_certificate(&[name]);
        managed.install(name, Arc::clone(plan.certificate.certified_key_at(0)));
        der
    }

    fn managed_terminator(
        managed: &Arc<ManagedCertificates>,
        files: &[ServedPlan],
        names: &[&str],
    ) -> Terminator {
        let mut terminator = build_terminator(Vec::new());
        terminator.set_managed(Arc::clone(managed));
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        terminator.replace_all_certificates(files, &[], &names, true);
        terminator
    }

    #[test]
    fn expired_certificate_does_not_cover_a_name() {
        for (not_after_ms, is_expired) in [(u64::MAX, false), (1, true)] {
            let (mut file, _) = issue_certificate(&["file.test", "*.file.test"]);
            Arc::get_mut(&mut file.certificate).unwrap().facts.not_after_ms = not_after_ms;
            let on_demand = Arc::new(OnDemandCertificates::default());
            let key = Arc::clone(file.certificate.certified_key_at(0));
            on_demand.install("shop.test", Some(key), not_after_ms);
            let store = CertificateStore::default();
            store.replace(&[file], &[], vec![("*.pending.test".to_owned(), Slot::default())], true);
            store.on_demand.store(Some(on_demand));
            for name in ["file.test", "a.file.test", "shop.test"] {
                assert_eq!(store.needs_on_demand(name), is_expired, "{name}");
                assert!(store.has_name(Some(name)), "{name}");
            }
            assert!(store.needs_on_demand("new.test"));
            assert!(!store.needs_on_demand("a.pending.test"));
        }
    }

    #[test]
    fn fallback_covers_a_name_only_in_place_of_a_configured_file() {
        let (fallback, _) = issue_certificate(&["expired.test", "removed.test"]);
        let (mut file, _) = issue_certificate(&["expired.test"]);
        Arc::get_mut(&mut file.certificate).unwrap().facts.not_after_ms = 1;
        let store = CertificateStore::default();
        store.replace(&[file], &[fallback], Vec::new(), true);
        store.on_demand.store(Some(Arc::default()));
        assert!(!store.needs_on_demand("expired.test"));
        assert!(store.needs_on_demand("removed.test"));
        assert!(store.has_fallback("removed.test"));
        assert!(!store.has_fallback("new.test"));
    }

    #[tokio::test]
    async fn placeholder_does_not_hide_a_matching_wildcard() {
        let managed = Arc::new(ManagedCertificates::default());
        let names = ["a.file.test", "a.acme.test", "other.test", "*.acme.test"];
        let (placeholder, placeholder_der) = issue_certificate(&names);
        for name in names {
            let key = Arc::clone(placeholder.certificate.certified_key_at(0));
            managed.install_placeholder(name, key);
        }
        let ((file, file_der), wildcard) =
            (issue_certificate(&["*.file.test"]), install(&managed, "*.acme.test"));
        let terminator = managed_terminator(&managed, &[file], &names);
        for (name, expected) in names.into_iter().zip([file_der, wildcard, placeholder_der]) {
            assert_eq!(presented_certificate(&terminator, name).await, expected, "{name}");
        }
    }

    #[tokio::test]
    async fn files_take_precedence_over_managed_certificates_for_the_same_name() {
        let managed = Arc::new(ManagedCertificates::default());
        let names = ["a.test", "*.a.test", "www.b.test", "*.b.test", "c.test"];
        let [_, wildcard_a, www_b, _, c] = names.map(|name| install(&managed, name));
        install(&managed, "other-rule.test");
        let (default, default_der) = issue_certificate(&["default.test"]);
        let (file, file_der) = issue_certificate(&["a.test", "*.b.test"]);
        let terminator = managed_terminator(&managed, &[default, file], &names);
        for (name, expected) in [
            ("a.test", &file_der),
            ("x.a.test", &wildcard_a),
            ("www.b.test", &www_b),
            ("x.b.test", &file_der),
            ("C.Test", &c),
            ("x.y.a.test", &default_der),
            ("other-rule.test", &default_der),
            ("127.0.0.1", &default_der),
        ] {
            assert_eq!(&presented_certificate(&terminator, name).await, expected, "{name}");
        }
    }

    #[tokio::test]
    async fn file_that_is_not_valid_yet_is_the_last_resort() {
        let managed = Arc::new(ManagedCertificates::default());
        let issued = install(&managed, "a.test");
        let (mut file, file_der) = issue_certificate(&["a.test", "b.test"]);
        let facts = &mut Arc::get_mut(&mut file.certificate).unwrap().facts;
        facts.not_before_ms = facts.not_after_ms;
        let terminator = managed_terminator(&managed, &[file], &["a.test"]);
        assert_eq!(presented_certificate(&terminator, "a.test").await, issued);
        assert_eq!(presented_certificate(&terminator, "b.test").await, file_der);
    }

    #[tokio::test]
    async fn first_managed_name_is_the_default_and_addresses_serve_clients_without_sni() {
        let managed = Arc::new(ManagedCertificates::default());
        let [first, ipv6, public, local] =
            ["b.test", "2001:db8::1", "192.0.2.1", "127.0.0.1"].map(|name| install(&managed, name));
        for (names, without_sni) in [
            (&["b.test", "a.test"][..], &first),
            (&["b.test", "2001:db8::1"], &ipv6),
            (&["b.test", "2001:db8::1", "192.0.2.1"], &public),
            (&["b.test", "192.0.2.1", "127.0.0.1"], &local),
        ] {
            let terminator = managed_terminator(&managed, &[], names);
            assert_eq!(presented_certificate(&terminator, "unknown.test").await, first);
            let presented = presented_certificate(&terminator, "127.0.0.1").await;
            assert_eq!(&presented, without_sni, "{names:?}");
        }
    }

    #[tokio::test]
    async fn renewal_reaches_running_rules_and_removal_releases_the_certificate() {
        let managed = Arc::new(ManagedCertificates::default());
        let terminator = managed_terminator(&managed, &[], &["a.test"]);
        for _ in 0..2 {
            let renewed = install(&managed, "a.test");
            assert_eq!(presented_certificate(&terminator, "a.test").await, renewed);
            managed.retain(|_| false);
        }
        let slot = Arc::downgrade(&managed.slot("a.test"));
        terminator.replace_all_certificates(&[], &[], &[], true);
        managed.retain(|_| false);
        assert!(slot.upgrade().is_none());
    }

    #[tokio::test]
    async fn new_handshakes_use_replaced_certificates() {
        let ((old, old_der), (new, new_der)) =
            (issue_certificate(&["a.test"]), issue_certificate(&["a.test"]));
        let terminator = build_terminator(vec![old]);
        assert_eq!(presented_certificate(&terminator, "a.test").await, old_der);
        terminator.replace_certificates(&[new]);
        assert_eq!(presented_certificate(&terminator, "a.test").await, new_der);
    }

    #[tokio::test]
    async fn replacement_removes_old_names_and_releases_their_keys() {
        let (old, _) = issue_certificate(&["a.test", "*.a.test"]);
        let old_certificate = Arc::downgrade(&old.certificate);
        let terminator = build_terminator(vec![old]);
        let ((default, default_der), (added, added_der)) =
            (issue_certificate(&["b.test"]), issue_certificate(&["c.test"]));
        terminator.replace_certificates(&[default, added]);
        assert!(old_certificate.upgrade().is_none());
        assert_eq!(presented_certificate(&terminator, "c.test").await, added_der);
        for removed in ["a.test", "www.a.test"] {
            assert_eq!(presented_certificate(&terminator, removed).await, default_der, "{removed}");
        }
    }

    #[tokio::test]
    async fn selection_prefers_configured_then_exact_then_wildcard_names() {
        let (default, default_der) = issue_certificate(&["default.test"]);
        let (wildcard, wildcard_der) = issue_certificate(&["*.a.test"]);
        let (exact, exact_der) = issue_certificate(&["www.a.test", "api.a.test"]);
        let (mut configured, configured_der) = issue_certificate(&["unused.test"]);
        configured.server_name = Some("api.a.test".to_owned());
        let terminator = build_terminator(vec![default, wildcard, exact, configured]);
        for (name, expected) in [
            ("api.a.test", &configured_der),
            ("www.a.test", &exact_der),
            ("other.a.test", &wildcard_der),
            ("two.labels.a.test", &default_der),
            ("unused.test", &default_der),
            // Clients send no SNI for an IP address.
            ("127.0.0.1", &default_der),
        ] {
            assert_eq!(&presented_certificate(&terminator, name).await, expected, "{name}");
        }
    }
}
