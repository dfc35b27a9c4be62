//! Client certificates of the kinds that companies issue, including those that must not log in.

use std::fs;
use std::path::Path;
use std::process::Command;

const EC: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const PAST: &str = "-startdate 20200101000000Z -enddate 20200102000000Z";
const CLIENT: &str = "keyUsage = critical, digitalSignature\nextendedKeyUsage = clientAuth";

#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    /// `NAME` stands for the user.
    subject: &'static str,
    key: &'static str,
    extensions: &'static str,
    dates: &'static str,
    issuer: &'static str,
    /// What a proxy logs if it refuses a certificate that PostgreSQL accepts.
    pub unsupported: Option<&'static str>,
}

pub const USUAL: Kind = Kind {
    name: "usual",
    subject: "/O=Example/CN=NAME",
    key: EC,
    extensions: CLIENT,
    dates: "-days 30",
    issuer: "intermediate",
    unsupported: None,
};

pub const KINDS: [Kind; 18] = [
    USUAL,
    Kind { name: "rsa", key: "rsa:2048", ..USUAL },
    Kind { name: "p384", key: "ec -pkeyopt ec_paramgen_curve:P-384", ..USUAL },
    Kind { name: "ed25519", key: "ed25519", ..USUAL },
    Kind { name: "mail-address", subject: "/CN=NAME@example.com", ..USUAL },
    Kind { name: "directory", subject: "/DC=com/DC=example/CN=Users/CN=NAME", ..USUAL },
    Kind { name: "two-names", subject: "/CN=NAME/CN=Users", ..USUAL },
    Kind {
        name: "workload",
        subject: "/O=Example",
        extensions: "subjectAltName = URI:spiffe://example.com/app",
        ..USUAL
    },
    Kind { name: "from-root", issuer: "root", ..USUAL },
    Kind { name: "server", extensions: "extendedKeyUsage = serverAuth", ..USUAL },
    Kind { name: "encryption", extensions: "keyUsage = keyEncipherment", ..USUAL },
    Kind { name: "netscape-server", extensions: "nsCertType = server", ..USUAL },
    Kind { name: "expired", dates: PAST, ..USUAL },
    Kind { name: "future", dates: "-startdate 20900101000000Z -enddate 20910101000000Z", ..USUAL },
    Kind { name: "expired-root", issuer: "retired", ..USUAL },
    Kind { name: "revoked", ..USUAL },
    Kind {
        name: "authority",
        extensions: "basicConstraints = CA:true",
        unsupported: Some("CaUsedAsEndEntity"),
        ..USUAL
    },
    Kind {
        name: "policy",
        extensions: "certificatePolicies = critical, 2.999.1",
        unsupported: Some("CriticalExtension"),
        ..USUAL
    },
];

fn openssl(dir: &Path, words: &str) -> String {
    let output = Command::new("openssl").args(words.split(' ')).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the name of the files, without `.crt` and `.key`. They are created at the first call.
pub fn certificate(dir: &Path, kind: Kind, user: &str) -> String {
    let file = format!("{}-{user}", kind.name);
    if !dir.join(format!("{file}.crt")).exists() {
        sign(dir, &file, &kind.subject.replace("NAME", user), kind);
    }
    file
}

fn sign(dir: &Path, file: &str, subject: &str, Kind { key, extensions, dates, issuer, .. }: Kind) {
    let config = format!(
        "[signer]\ndatabase = signer.index\nrand_serial = yes\nnew_certs_dir = .\ndefault_md = sha256\npolicy = any\n\
         x509_extensions = added\n[any]\ncommonName = optional\n[added]\n{extensions}\n"
    );
    fs::write(dir.join("signer.cnf"), config).unwrap();
    fs::write(dir.join("signer.index"), "").unwrap();
    openssl(
        dir,
        &format!(
            "req -new -utf8 -config ca.cnf -nodes -newkey {key} -subj {subject} -keyout {file}.key -out request"
        ),
    );
    let by = if issuer == file { "-selfsign".into() } else { format!("-cert {issuer}.crt") };
    openssl(
        dir,
        &format!(
            "ca -config signer.cnf -name signer -batch -notext -preserveDN {dates} {by} -keyfile {issuer}.key -in request -out {file}.crt"
        ),
    );
}

/// Adds a root that has expired, with a current revocation list.
pub fn add_retired_root(dir: &Path) {
    let root =
        Kind { extensions: "basicConstraints = critical, CA:true", dates: PAST, issuer: "retired", ..USUAL };
    sign(dir, "retired", "/CN=retired", root);
    let list = openssl(dir, "ca -config ca.cnf -name root -cert retired.crt -keyfile retired.key -gencrl");
    fs::write(dir.join("former.crl"), list).unwrap();
    let bundle = ["ca.crt", "retired.crt"].map(|name| fs::read_to_string(dir.join(name)).unwrap());
    fs::write(dir.join("ca.crt"), bundle.concat()).unwrap();
}
