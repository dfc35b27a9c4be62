//! Certificates as administrators make them with openssl.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

pub const CA: &str = "basicConstraints=critical,CA:TRUE";
const NEW_KEY: &str = "-nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1";

fn openssl(dir: &Path, words: &str) -> bool {
    Command::new("openssl").args(words.split_whitespace()).current_dir(dir).output().unwrap().status.success()
}

/// Writes `name.crt`, self-signed as in the PostgreSQL manual, and `name.key`.
pub fn self_signed(dir: &Path, name: &str, common_name: &str) {
    let words =
        format!("req -new -x509 {NEW_KEY} -subj /CN={common_name} -keyout {name}.key -out {name}.crt");
    assert!(openssl(dir, &words), "{words}");
    protect_key(dir, name);
}

/// Writes `name.crt`, signed by `issuer`, and `name.key`. Without `extensions` the certificate is of version 1.
pub fn issue(dir: &Path, name: &str, common_name: &str, issuer: &str, extensions: &str) {
    let words = format!("req -new {NEW_KEY} -subj /CN={common_name} -keyout {name}.key -out {name}.csr");
    assert!(openssl(dir, &words), "{words}");
    let signer = format!("-CA {issuer}.crt -CAkey {issuer}.key -set_serial 2 -days 2 -out {name}.crt");
    if extensions.is_empty() {
        // From OpenSSL 3.2 on, only `req -x509v1` makes version 1.
        let made = openssl(dir, &format!("req -x509v1 -config /dev/null -in {name}.csr {signer}"))
            || openssl(dir, &format!("x509 -req -in {name}.csr {signer}"));
        assert!(made, "{name}");
        assert_eq!(x509_parser::parse_x509_certificate(&read(dir, name)).unwrap().1.version().0, 0);
    } else {
        fs::write(dir.join("extensions"), extensions).unwrap();
        assert!(openssl(dir, &format!("x509 -req -in {name}.csr -extfile extensions {signer}")), "{name}");
    }
    protect_key(dir, name);
}

pub fn read(dir: &Path, name: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(dir.join(format!("{name}.crt"))).unwrap()
}

/// PostgreSQL requires that it owns its key, and that nobody else can read it.
fn protect_key(dir: &Path, name: &str) {
    let key = dir.join(format!("{name}.key"));
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    if let Ok(pgdata) = fs::metadata(dir.join("pgdata")) {
        chown(&key, Some(pgdata.uid()), None).unwrap();
    }
}
