//! Applies with certificates that clients would reject.

use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};

use super::site::{Member, REQUIREMENTS, Site, rules};
use crate::acme::{Connection, trusting};
use crate::harness::acquire_permit;

const TLS_RULE: &str = "  - { name: tls, listen: \"0.0.0.0:8443\", backends: [\"10.0.0.254:81\"], \
                        tls: { cert: site.pem } }\n";

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

#[test]
#[ignore = "needs root"]
fn unusable_certificates_get_warnings_and_an_expired_one_is_not_served() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let new_key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(ca_params("Root"), new_key()).unwrap();
    let issuer = CertifiedIssuer::signed_by(ca_params("Issuing CA"), new_key(), &root).unwrap();
    let leaf = |name: &str, expiry_year| {
        let (mut params, key) = (CertificateParams::new([name.to_owned()]).unwrap(), new_key());
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        params.signed_by(&key, &issuer).unwrap().pem() + &key.serialize_pem()
    };
    let chain = |name: &str, expiry_year| leaf(name, expiry_year) + &issuer.pem();
    let trust = trusting(&root.pem());
    let is_trusted = |node: &Member| {
        node.host().run_inside(|| {
            Connection::open(([127, 0, 0, 1], 8443).into(), "a.test", &trust).is_ok()
        })
    };
    let mut site = Site::start(3);
    site.write("site.pem", &chain("a.test", 3000));
    site.write("tls.yaml", &rules(81, TLS_RULE));
    site.nodes[0].run("apply tls.yaml").expect(true, &[]);
    let mut expired = ca_params("Issuing CA");
    expired.not_after = date_time_ymd(2020, 1, 1);
    let expired = CertifiedIssuer::signed_by(expired, new_key(), &root).unwrap();
    for (pem, warning) in [
        (leaf("a.test", 3000) + &expired.pem(), "the previous certificate stays in use"),
        (leaf("a.test", 3000), "append the certificate of `Issuing CA`"),
        (chain("b.test", 3000), "no certificate covers a.test any more"),
    ] {
        site.write("site.pem", &pem);
        site.nodes[0].run("apply tls.yaml --dry-run").expect(true, &[warning]);
    }

    site.write("site.pem", &chain("a.test", 2020));
    site.write("tls.yaml", &rules(82, TLS_RULE));
    site.nodes[0].run("apply tls.yaml").expect(true, &["the previous certificate stays in use"]);
    site.wait_for_revision(2, "green");
    let saved = |node: &Member| node.state_path("fallback-certificates.json");
    let saved_keys = |node: &Member| {
        fs::read_to_string(saved(node)).unwrap_or_default().matches("\"key\"").count()
    };
    for node in &site.nodes {
        node.wait_for(|_| saved_keys(node) == 2);
    }
    site.nodes[1].stop();
    site.nodes[1].start();
    // Without the file, only the handover can supply the fallback.
    fs::remove_file(saved(&site.nodes[2])).unwrap();
    site.nodes[2].upgrade();
    site.wait_for_cluster();
    for node in &site.nodes {
        assert!(is_trusted(node));
        node.wait_for_output("status", "the previous certificate stays in use");
    }

    site.write("site.pem", &chain("a.test", 3000));
    site.nodes[0].wait_for_output("apply tls.yaml", "revision 3 is active");
    for node in &site.nodes {
        node.wait_for(|_| saved_keys(node) == 1);
        assert!(is_trusted(node));
    }
}
