//! Other programs read these certificates too.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::*;
use crate::authority::certificate_pem;

fn verify(dir: &Path, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("openssl").current_dir(dir).arg("verify").args(arguments).output();
    let output = output.expect("openssl was there before");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(text.into_owned()) }
}

#[test]
fn openssl_accepts_the_certificates() {
    if Command::new("openssl").arg("version").output().is_err() {
        eprintln!("SKIPPED: openssl_accepts_the_certificates: there is no openssl");
        return;
    }
    let (old, new) = (authority(1), authority(2));
    let cross = old.cross_sign(&new, now()).expect("the clock is right");
    let names = ["m1.example.com", "10.0.0.1", "fd00::1", "localhost"].map(str::to_owned);
    let own = new.sign_master(MASTER, &names, &Key::generate(), now()).expect("good names");

    let directory = tempfile::tempdir().expect("a temporary directory");
    let dir = directory.path();
    let write = |name: &str, certificates: &[CertificateDer<'_>]| {
        let text: String = certificates.iter().map(certificate_pem).collect();
        fs::write(dir.join(name), text).expect("a temporary file");
    };
    write("old", &[old.certificate().clone()]);
    write("new", &[new.certificate().clone()]);
    write("own", std::slice::from_ref(&own));
    write("sent", &new.chain(own, &[cross])[1..]);

    for purpose in ["sslserver", "sslclient"] {
        let strict = ["-x509_strict", "-purpose", purpose];
        for trusted in ["old", "new"] {
            let arguments = [&strict[..], &["-CAfile", trusted, "-untrusted", "sent", "own"]].concat();
            assert_eq!(verify(dir, &arguments), Ok(()), "{trusted}, {purpose}");
        }
    }
    assert!(verify(dir, &["-CAfile", "old", "own"]).is_err(), "nothing leads to the old CA");
    for name in ["master.proffer", "localhost", "m1.example.com"] {
        assert_eq!(verify(dir, &["-verify_hostname", name, "-CAfile", "new", "own"]), Ok(()), "{name}");
    }
    for address in ["127.0.0.1", "::1", "10.0.0.1", "fd00::1"] {
        assert_eq!(verify(dir, &["-verify_ip", address, "-CAfile", "new", "own"]), Ok(()), "{address}");
    }
    assert!(verify(dir, &["-verify_hostname", "m2.example.com", "-CAfile", "new", "own"]).is_err());
}

#[test]
fn names_that_are_none_are_refused() {
    for wrong in ["", "a b", "10.0.0.1:5050", "*.example.com", "https://example.com", "é.example.com"] {
        let signed = authority(1).sign_master(MASTER, &[wrong.to_owned()], &Key::generate(), now());
        let error = signed.expect_err(wrong).to_string();
        assert!(error.contains(&format!("`{wrong}`")), "{error}");
    }
}
