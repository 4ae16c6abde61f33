//! `openssl s_client` and `s_time` against a rule that terminates TLS.

use std::process::Command;
use std::time::Duration;

use super::{
    OPENSSL, rule_yaml, session_count, start_node, termination_setting, wait_for_sessions,
};
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::openssl::run_handshake;
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, report, report_skipped, run, wait_until};

const VERSIONS: [(&str, &str); 2] = [("-tls1_2", "New, TLSv1.2"), ("-tls1_3", "New, TLSv1.3")];
const P256: [&str; 3] = ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"];

#[test]
#[ignore = "needs openssl: run with cargo test --test e2e -- --ignored"]
fn selects_certificate_by_sni() {
    let Some(_permit) = acquire_permit(&[OPENSSL]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    certs.issue("www", &P256, &["www.example.com"]);
    certs.issue("wild", &P256, &["*.example.net"]);
    let extra = format!(
        ", certificates: [{{ {} }}, {{ {} }}]",
        certs.yaml_pair("wild"),
        certs.yaml_pair("www")
    );
    let (_node, web) = start_node(&[backend.address()], &[&termination_setting(&certs, &extra)]);
    let cases: [(&[&str], &str); 6] = [
        (&["-servername", "www.example.com", "-verify_hostname", "www.example.com"], "www"),
        (&["-servername", "WWW.Example.Com"], "www"),
        (&["-servername", "a.example.net", "-verify_hostname", "a.example.net"], "wild"),
        (&["-servername", "a.b.example.net"], "tidegate"),
        (&["-servername", "localhost", "-verify_hostname", "localhost"], "tidegate"),
        (&["-noservername"], "tidegate"),
    ];
    for (arguments, name) in cases {
        for (version, negotiated) in VERSIONS {
            let handshake = run_handshake(&certs, web, &[arguments, &[version]].concat());
            handshake.assert_served_by("b");
            assert_eq!(handshake.field("subject=CN ="), Some(name), "{arguments:?}");
            assert!(handshake.0.contains(negotiated), "{version}: {}", handshake.0);
        }
    }
}

#[test]
#[ignore = "needs openssl: run with cargo test --test e2e -- --ignored"]
fn every_key_type_works_with_tls_1_2_and_1_3() {
    let Some(_permit) = acquire_permit(&[OPENSSL]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    let p384 = ["ec", "-pkeyopt", "ec_paramgen_curve:P-384"];
    let key_types: [(&str, &[&str], &str); 6] = [
        ("rsa", &["rsa:2048"], "RSA-PSS"),
        ("pkcs1", &["rsa:3072"], "RSA-PSS"),
        ("p256", &P256, "ECDSA"),
        ("sec1", &P256, "ECDSA"),
        ("p384", &p384, "ECDSA"),
        ("ed25519", &["ed25519"], "Ed25519"),
    ];
    let mut rules = String::from("rules:\n");
    let listen = key_types.map(|(stem, key, _)| {
        certs.issue(stem, key, &["localhost"]);
        if ["pkcs1", "sec1"].contains(&stem) {
            certs.convert_to_traditional_key(stem);
        }
        let listen = free_loopback_addr();
        let tls = format!("tls: {{ {} }}", certs.yaml_pair(stem));
        rules += &rule_yaml(stem, listen, &[backend.address()], &[&tls]);
        listen
    });
    // With two key types for one name, each client gets a certificate that it can verify.
    let dual_cert_addr = free_loopback_addr();
    let tls = format!(
        "tls: {{ {}, certificates: [{{ {} }}] }}",
        certs.yaml_pair("p256"),
        certs.yaml_pair("rsa")
    );
    rules += &rule_yaml("both", dual_cert_addr, &[backend.address()], &[&tls]);
    let _node = Node::start(Host::local(), "n", &rules);
    for ((stem, _, signature), listen) in key_types.into_iter().zip(listen) {
        for (version, _) in VERSIONS {
            let handshake = run_handshake(&certs, listen, &[version, "-servername", "localhost"]);
            handshake.assert_served_by("b");
            let signature_type = handshake.field("Peer signature type:").unwrap_or_default();
            assert!(
                signature_type.eq_ignore_ascii_case(signature),
                "{stem} {version}: {signature_type}"
            );
        }
    }
    for (version, _) in VERSIONS {
        for (offered, subject) in [
            ("RSA-PSS+SHA256", "rsa"),
            ("ECDSA+SHA256", "p256"),
            ("ECDSA+SHA256:RSA-PSS+SHA256", "p256"),
        ] {
            let handshake = run_handshake(&certs, dual_cert_addr, &[version, "-sigalgs", offered]);
            // The CA signs with ECDSA, which an RSA-only client need not accept.
            assert_eq!(handshake.field("subject=CN ="), Some(subject), "{version} {offered}");
        }
    }
}

#[test]
#[ignore = "needs openssl: run with cargo test --test e2e -- --ignored"]
fn alpn_follows_rule_preference_or_fails_with_alert() {
    let Some(_permit) = acquire_permit(&[OPENSSL]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    let tls = termination_setting(&certs, ", alpn: [http/1.1, other/1]");
    let (node, web) = start_node(&[backend.address()], &[&tls]);
    for (version, _) in VERSIONS {
        for (offered, selected) in
            [("other/1,http/1.1", "http/1.1"), ("h2,other/1", "other/1"), ("http/1.1", "http/1.1")]
        {
            let handshake = run_handshake(&certs, web, &[version, "-alpn", offered]);
            handshake.assert_served_by("b");
            assert_eq!(handshake.field("ALPN protocol:"), Some(selected), "{version} {offered}");
        }
        let handshake = run_handshake(&certs, web, &[version]);
        handshake.assert_served_by("b");
        assert!(handshake.0.contains("No ALPN negotiated"), "{}", handshake.0);
        let rejected = run_handshake(&certs, web, &[version, "-alpn", "h2"]);
        assert_eq!((rejected.alert(), rejected.backend()), (Some(120), None), "{}", rejected.0);
    }
    wait_for_sessions(&node, "tls_incompatible", 2);
}

#[test]
#[ignore = "needs openssl: run with cargo test --test e2e -- --ignored"]
fn rejects_old_versions_with_alert() {
    let Some(_permit) = acquire_permit(&[OPENSSL]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    let (default_addr, tls13_only_addr) = (free_loopback_addr(), free_loopback_addr());
    let rules =
        rule_yaml("web", default_addr, &[backend.address()], &[&termination_setting(&certs, "")])
            + &rule_yaml(
                "new",
                tls13_only_addr,
                &[backend.address()],
                &[&termination_setting(&certs, ", min_version: \"1.3\"")],
            );
    let node = Node::start(Host::local(), "n", &format!("rules:\n{rules}"));
    let legacy_ciphers = ["-cipher", "DEFAULT@SECLEVEL=0"];
    for (address, version) in [
        (default_addr, "-tls1"),
        (default_addr, "-tls1_1"),
        (tls13_only_addr, "-tls1"),
        (tls13_only_addr, "-tls1_1"),
        (tls13_only_addr, "-tls1_2"),
    ] {
        let rejected = run_handshake(&certs, address, &[&legacy_ciphers[..], &[version]].concat());
        // protocol_version (70), or handshake_failure (40) if the ClientHello lacks newer
        // extensions.
        assert!(matches!(rejected.alert(), Some(70 | 40)), "{}", rejected.0);
        assert_eq!(rejected.backend(), None, "{}", rejected.0);
    }
    run_handshake(&certs, default_addr, &["-tls1_2"]).assert_served_by("b");
    run_handshake(&certs, tls13_only_addr, &["-tls1_3"]).assert_served_by("b");
    wait_for_sessions(&node, "tls_incompatible", 5);
}

#[test]
#[ignore = "needs openssl: run with cargo test --test e2e -- --ignored"]
fn supports_each_key_exchange_group_and_hello_retry() {
    let Some(_permit) = acquire_permit(&[OPENSSL]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    // Use RSA, because in TLS 1.2 the client's groups also restrict the signature curves.
    certs.issue("rsa", &["rsa:2048"], &["localhost"]);
    let (_node, web) =
        start_node(&[backend.address()], &[&format!("tls: {{ {} }}", certs.yaml_pair("rsa"))]);
    // In the last case, the client's key share is unsupported and triggers a HelloRetryRequest.
    for (groups, expected_key) in [
        ("X25519", "X25519, 253 bits"),
        ("P-256", "ECDH, prime256v1, 256 bits"),
        ("P-384", "ECDH, secp384r1, 384 bits"),
        ("P-521:P-384", "ECDH, secp384r1, 384 bits"),
    ] {
        for (version, _) in VERSIONS {
            let handshake = run_handshake(&certs, web, &[version, "-groups", groups]);
            handshake.assert_served_by("b");
            assert_eq!(
                handshake.field("Server Temp Key:"),
                Some(expected_key),
                "{version} {groups}"
            );
        }
    }
    // OpenSSL supports this group from version 3.5.
    let hybrid = "X25519MLKEM768";
    let handshake = run_handshake(&certs, web, &["-tls1_3", "-groups", hybrid]);
    if handshake.0.contains("CONNECTED") {
        handshake.assert_served_by("b");
        assert!(handshake.0.contains(hybrid), "{}", handshake.0);
    } else {
        report_skipped(&format!("{hybrid}, because the installed OpenSSL lacks it"));
    }
}

#[test]
#[ignore = "needs openssl: run with cargo test --test e2e -- --ignored"]
fn staples_ocsp_response_on_request() {
    let Some(_permit) = acquire_permit(&[OPENSSL]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    certs.issue("www", &P256, &["www.example.com"]);
    let staple = certs.write_ocsp_response("server");
    let extra = format!(", ocsp: \"{staple}\", certificates: [{{ {} }}]", certs.yaml_pair("www"));
    let (_node, web) = start_node(&[backend.address()], &[&termination_setting(&certs, &extra)]);
    for (version, _) in VERSIONS {
        let handshake = run_handshake(&certs, web, &[version, "-status"]);
        handshake.assert_served_by("b");
        for expected in ["OCSP Response Status: successful", "Cert Status: good"] {
            assert!(handshake.0.contains(expected), "{version}: {}", handshake.0);
        }
        // No OCSP response is stapled for the other certificate, or unless the client requests one.
        let other = ["-status", "-servername", "www.example.com"];
        for arguments in [&[version][..], &[&[version], &other[..]].concat()] {
            let handshake = run_handshake(&certs, web, arguments);
            handshake.assert_served_by("b");
            assert!(!handshake.0.contains("OCSP Response Status"), "{}", handshake.0);
        }
    }
}

#[test]
#[ignore = "release: expensive variant; needs openssl"]
fn s_time_opens_and_resumes_sessions_without_errors() {
    let Some(_permit) = acquire_permit(&[OPENSSL]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    let (node, web) = start_node(&[backend.address()], &[&termination_setting(&certs, "")]);
    let mut total = 0;
    for (version, _) in VERSIONS {
        for (mode, letter) in [("-new", '*'), ("-reuse", 'r')] {
            let mut command = Command::new("openssl");
            command.args(["s_time", "-connect", &web.to_string(), version, mode]);
            command.args(["-time", "1", "-www", "/", "-CAfile", &certs.path("ca.crt")]);
            let output = run(&mut command, Duration::from_secs(20));
            // A letter for each connection: `r` for a resumed one, `*` for a new one.
            let is_progress_line =
                |line: &&str| !line.is_empty() && line.chars().all(|c| "r*".contains(c));
            let progress = output.lines().find(is_progress_line).unwrap_or_default();
            let count = progress.matches(letter).count();
            report(&format!("s_time {version} {mode}: {count} connections in a second"));
            assert!(count > 0 && count == progress.len(), "{output}");
            total += count as u64;
        }
    }
    // The client disconnects abruptly as soon as it has its response.
    wait_until("all sessions are counted", DEFAULT_TIMEOUT, || {
        let completed =
            ["ok", "client_reset", "client_closed"].map(|reason| session_count(&node, reason));
        (completed.iter().sum::<u64>() >= total).then_some(())
    });
    for reason in [
        "tls_failed",
        "tls_refused",
        "tls_incompatible",
        "client_tls_broken",
        "client_gone",
        "client_lost",
    ] {
        assert_eq!(session_count(&node, reason), 0, "{reason}");
    }
}
