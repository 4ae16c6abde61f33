use std::fs;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, date_time_ymd,
};

use super::*;
use crate::tls::{HandshakeFault, RevocationLists, Roots};

const DAY: Duration = Duration::from_secs(24 * 3600);
const EXPIRED_CA: &str = "its CA has expired";
const OVERDUE_CRL: &str = "revocation list is overdue";

/// A CA with one client. All times are days since 1970.
struct TestCa {
    params: CertificateParams,
    key: KeyPair,
    client: CertificateDer<'static>,
}

impl TestCa {
    fn new(name: &str) -> TestCa {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.not_before = date_time_ymd(1970, 1, 1);
        let mut client = CertificateParams::new(["client".to_owned()]).unwrap();
        (client.not_before, client.serial_number) = (params.not_before, Some(7.into()));
        let issuer = Issuer::from_params(&params, &key);
        let client = client.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
        TestCa { client: client.der().clone(), params, key }
    }

    fn certificate(&self, until: u32) -> String {
        let mut params = self.params.clone();
        params.not_after = params.not_before + DAY * until;
        params.self_signed(&self.key).unwrap().pem()
    }

    /// A CRL that is valid for one day before `until`.
    fn crl(&self, until: u32, revokes_client: bool) -> String {
        let next_update = self.params.not_before + DAY * until;
        let revoked = revokes_client.then(|| RevokedCertParams {
            serial_number: 7.into(),
            revocation_time: self.params.not_before,
            reason_code: None,
            invalidity_date: None,
        });
        let crl = CertificateRevocationListParams {
            this_update: next_update - DAY,
            next_update,
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::from_iter(revoked),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        crl.signed_by(&Issuer::from_params(&self.params, &self.key)).unwrap().pem().unwrap()
    }

    /// Checks that the client is admitted on `day`, or else rejected with the `expected` text.
    #[track_caller]
    fn assert_client(&self, verifier: &ClientVerifier, day: u32, expected: Result<(), &str>) {
        let result =
            verifier.verify_client_cert(&self.client, &[], UnixTime::since_unix_epoch(DAY * day));
        match (result.map_err(|error| HandshakeFault::from(error).to_string()), expected) {
            (Ok(_), Ok(())) => {}
            (Err(error), Err(text)) if error.contains(text) => {}
            (result, _) => panic!("day {day}: expected {expected:?}, got {result:?}"),
        }
    }
}

fn new_verifier(cas: &[String], crls: &[String], max_stale: Option<Duration>) -> ClientVerifier {
    let dir = tempfile::tempdir().unwrap();
    let [ca_file, crl_file] = ["ca", "crl"].map(|name| dir.path().join(name));
    fs::write(&ca_file, cas.concat()).unwrap();
    fs::write(&crl_file, crls.concat()).unwrap();
    let read_crls = || RevocationLists::read(crl_file).unwrap().with_max_stale(max_stale);
    let (ca, crl) = (Roots::read(ca_file).unwrap(), (!crls.is_empty()).then(read_crls));
    ClientVerifier::new(&ClientsPlan { ca: Arc::new(ca), required: true, crl: crl.map(Arc::new) })
        .unwrap()
}

#[test]
fn each_ca_admits_clients_until_its_last_certificate_expires() {
    // The second CA has replaced the key of the first.
    let [old, new, renewed] = ["ca", "ca", "renewed"].map(TestCa::new);
    let cas = [(&old, 10), (&new, 20), (&renewed, 30), (&renewed, 5)];
    let verifier = new_verifier(&cas.map(|(ca, until)| ca.certificate(until)), &[], None);
    assert_eq!(verifier.lapses_ms.len(), 3);
    // The last day tests a clock that is set back.
    for day in [9, 10, 19, 20, 30, 15] {
        for (ca, until) in &cas[..3] {
            ca.assert_client(&verifier, day, if day < *until { Ok(()) } else { Err(EXPIRED_CA) });
        }
    }
    TestCa::new("stranger").assert_client(&verifier, 15, Err("not signed by a trusted CA"));
}

#[test]
fn overdue_crl_rejects_only_the_clients_of_its_issuer() {
    let [old, new, other] = ["ca", "ca", "other"].map(TestCa::new);
    let cas = [&old, &new, &other].map(|ca| ca.certificate(1000));
    let crls = [(&old, 10), (&new, 20), (&other, 30), (&other, 2)];
    let pems = crls.map(|(ca, until)| ca.crl(until, false));
    let (verifier, unlimited) =
        (new_verifier(&cas, &pems, Some(DAY * 7)), new_verifier(&cas, &pems, None));
    for day in [16, 17, 26, 27, 36, 37] {
        for (ca, until) in &crls[..3] {
            let expected = if day < until + 7 { Ok(()) } else { Err(OVERDUE_CRL) };
            ca.assert_client(&verifier, day, expected);
            ca.assert_client(&unlimited, day, Ok(()));
        }
    }
}

#[test]
fn overdue_crl_still_revokes() {
    let ca = TestCa::new("ca");
    let verifier = new_verifier(&[ca.certificate(1000)], &[ca.crl(10, true)], Some(DAY * 7));
    for day in [9, 16, 17] {
        ca.assert_client(&verifier, day, Err("revoked"));
    }
}
