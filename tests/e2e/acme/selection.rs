//! Which certificate is served and exported when there are several.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tidegate_acme::{Record, Store};
use tidegate_net::tls::CertInfo;

use super::ca::{Ca, CaOptions};
use super::client::provider;
use super::front::NEW_ORDER;
use super::scenario;
use super::site::{REDIRECT, Site, rules, served, wait_for, wait_ready};

/// Writes an expired certificate for `a.test`, and returns the setting that serves it.
fn expired_file(site: &Site) -> String {
    let (mut expired, key) =
        (CertificateParams::new(["a.test".to_owned()]).unwrap(), KeyPair::generate().unwrap());
    expired.not_after = date_time_ymd(2020, 1, 1);
    let pem = expired.self_signed(&key).unwrap().pem() + &key.serialize_pem();
    format!("cert: {:?}", site.write("old.pem", &pem))
}

#[test]
#[ignore = "needs root and Pebble"]
fn certificate_is_kept_if_an_expired_file_replaces_it_after_a_crash() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let serial = site.wait_for_certificate(&ca, "a.test");
        let edited = site.config(0, &rules(&expired_file(&site), REDIRECT));
        let node = &mut site.nodes[0];
        let state = node.config_path().with_file_name("state");
        let is_issued = |record: Record| record.certificate.is_some();
        wait_for("the certificate and its name are saved", || {
            let is_stored =
                Store::new(&state).load_all().any(|(_, read)| read.is_ok_and(is_issued));
            (is_stored && state.join("fallback-certificates.json").exists()).then_some(())
        });
        node.kill();
        node.replace_config(&edited);
        node.relaunch();
        wait_ready(node);
        assert_eq!(served(0, &ca, "a.test"), Some(serial));
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn expired_file_neither_hides_nor_replaces_the_certificate() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let file = expired_file(&site);
        site.start(&rules(&format!("{file}, {}", ca.section(&["a.test"], "")), REDIRECT));
        let serial = site.wait_for_certificate(&ca, "a.test");
        site.reload(&rules(&file, REDIRECT));
        wait_for("the fallback is listed", || {
            site.run(0, "certificates").contains("fallback").then_some(())
        });
        assert_eq!(served(0, &ca, "a.test"), Some(serial));
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn empty_nodes_get_the_certificate_of_the_previous_ca() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(2), Ca::start(&CaOptions::default()));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let serial = site.wait_for_certificate(&ca, "a.test");
        site.reload(&rules(&ca.section(&["a.test"], "").replace("/dir\"", "/typo\""), REDIRECT));
        for index in 0..2 {
            site.restart(index, false);
            assert_eq!(site.wait_for_certificate(&ca, "a.test"), serial);
        }
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn export_writes_a_private_pair_and_reports_changes() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let first = site.wait_for_certificate(&ca, "a.test");
        ca.front().hold(NEW_ORDER);
        // The record reaches the disk before the next order starts.
        site.run(0, "certificates renew a.test");
        wait_for("the next order", || ca.front().calls(NEW_ORDER).get(1).cloned());
        let config = site.nodes[0].config_path();
        let dir = config.with_file_name("mail");
        let command =
            format!("certificates export A.test. --dir {} -c {}", dir.display(), config.display());
        let exported = || {
            let [chain, key] = ["fullchain.pem", "privkey.pem"].map(|name| {
                assert_eq!(
                    fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777,
                    0o600
                );
                fs::read(dir.join(name)).unwrap()
            });
            let chain = CertificateDer::pem_slice_iter(&chain).map(Result::unwrap).collect();
            let pair = CertifiedKey::from_der(
                chain,
                PrivateKeyDer::from_pem_slice(&key).unwrap(),
                &provider(),
            );
            CertInfo::of(&pair.unwrap().cert[0]).unwrap().serial
        };
        assert_eq!([site.run(0, &command), site.run(0, &command)], ["changed\n", "unchanged\n"]);
        assert_eq!(exported(), first);
        ca.front().forward_all();
        let second = site.wait_for_renewal(&ca, "a.test", &first);
        wait_for("a change", || (site.run(0, &command) == "changed\n").then_some(()));
        assert_eq!(exported(), second);
    });
}
