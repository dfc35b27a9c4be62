//! Translates PgBouncer's TLS protocols, ciphers and curve into a policy that allows nothing weaker.

use toml::{Table, Value};

use super::ImportBuilder;
use super::listen::SettingLookup;

/// The TLS 1.2 cipher suites of this proxy: key type, cipher as OpenSSL names it, cipher as IANA names it.
const TLS12: [(&str, &str, &str); 6] = [
    ("ECDSA", "AES256-GCM-SHA384", "AES_256_GCM_SHA384"),
    ("ECDSA", "AES128-GCM-SHA256", "AES_128_GCM_SHA256"),
    ("ECDSA", "CHACHA20-POLY1305", "CHACHA20_POLY1305_SHA256"),
    ("RSA", "AES256-GCM-SHA384", "AES_256_GCM_SHA384"),
    ("RSA", "AES128-GCM-SHA256", "AES_128_GCM_SHA256"),
    ("RSA", "CHACHA20-POLY1305", "CHACHA20_POLY1305_SHA256"),
];
const TLS13: [&str; 3] = ["TLS_AES_256_GCM_SHA384", "TLS_AES_128_GCM_SHA256", "TLS_CHACHA20_POLY1305_SHA256"];
/// PgBouncer's own names for cipher lists. Each includes all of `TLS12`.
const PRESETS: [&str; 8] = ["default", "secure", "fast", "normal", "compat", "legacy", "insecure", "all"];

/// The policy for `side`, which is `client` or `server`; `None` if nothing is restricted.
pub fn policy(side: &str, get: &SettingLookup<'_>, builder: &mut ImportBuilder) -> Option<Table> {
    let key = |name: &str| format!("{side}_{name}");
    let (protocols_key, ciphers_key) = (key("tls_protocols"), key("tls_ciphers"));
    let (mut tls12, mut tls13) =
        read(&protocols_key, get, builder, protocols).unwrap_or(Some((true, true))).unwrap_or_else(|| {
            builder.warn(format!("{protocols_key}: TLS 1.2 and 1.3 are used instead of older versions"));
            (true, true)
        });
    let old = read(&ciphers_key, get, builder, tls12_suites).unwrap_or([true; 6]);
    let new: Vec<&str> = match get(&key("tls13_ciphers")) {
        Some(list) => TLS13.into_iter().filter(|suite| list.split(':').any(|s| s.trim() == *suite)).collect(),
        None => TLS13.into(),
    };
    let restricts_ciphers = (tls12 && old.contains(&false)) || (tls13 && new.len() < TLS13.len());
    if !tls13 && !restricts_ciphers {
        builder.warn(format!("{protocols_key}: TLS 1.3 is allowed as well"));
        return groups(side, get, builder);
    }
    let narrowest = if tls12 && !old.contains(&true) { ciphers_key } else { key("tls13_ciphers") };
    let allowed = (tls12, tls13);
    tls12 &= old.contains(&true);
    tls13 &= !new.is_empty();
    if !tls12 && !tls13 {
        let why =
            "allows no supported cipher suite: add one with ECDHE and AES-GCM or ChaCha20, or allow TLS 1.3";
        builder.fail_at(&narrowest, format!("{narrowest} {why}"));
    } else if allowed != (tls12, tls13) {
        let version = if tls13 { "1.3" } else { "1.2" };
        builder.warn(format!(
            "{narrowest}: none of its cipher suites is supported, so only TLS {version} is used"
        ));
    }
    let mut policy = groups(side, get, builder).unwrap_or_default();
    if tls12 != tls13 {
        policy.insert("protocols".into(), vec![if tls13 { "TLSv1.3" } else { "TLSv1.2" }].into());
    }
    if restricts_ciphers {
        let old = TLS12.iter().zip(old).filter(|(_, allowed)| tls12 && *allowed);
        let old = old.map(|((key, _, cipher), _)| format!("TLS_ECDHE_{key}_WITH_{cipher}"));
        let all = new.into_iter().filter(|_| tls13).map(String::from).chain(old);
        policy.insert("ciphers".into(), all.collect::<Vec<_>>().into());
    }
    (!policy.is_empty()).then_some(policy)
}

fn read<T>(
    key: &str,
    get: &SettingLookup<'_>,
    builder: &mut ImportBuilder,
    parse: fn(&str) -> Result<T, &'static str>,
) -> Option<T> {
    parse(get(key)?).map_err(|why| builder.fail_at(key, format!("{key} {why}"))).ok()
}

fn groups(side: &str, get: &SettingLookup<'_>, builder: &mut ImportBuilder) -> Option<Table> {
    let group = read(&format!("{side}_tls_ecdhcurve"), get, builder, |curve| {
        match curve.to_ascii_lowercase().as_str() {
            "auto" | "none" => Ok(None),
            "prime256v1" | "secp256r1" | "p-256" => Ok(Some("secp256r1")),
            "secp384r1" | "p-384" => Ok(Some("secp384r1")),
            "x25519" => Ok(Some("X25519")),
            _ => Err("names an unsupported curve: use auto, prime256v1, secp384r1 or X25519"),
        }
    })??;
    Some(Table::from_iter([("groups".to_string(), Value::from(vec![group]))]))
}

/// Whether TLS 1.2 and 1.3 are allowed; `None` if only older versions are.
fn protocols(list: &str) -> Result<Option<(bool, bool)>, &'static str> {
    // One bit for each version, from TLS 1.0 up.
    let mut allowed = 0_u8;
    for word in list.to_ascii_lowercase().split([',', ':']).map(str::trim) {
        let versions = match word.trim_start_matches('!') {
            "all" | "legacy" | "tlsv1" => 0b1111,
            "secure" | "default" => 0b1100,
            "tlsv1.0" => 0b0001,
            "tlsv1.1" => 0b0010,
            "tlsv1.2" => 0b0100,
            "tlsv1.3" => 0b1000,
            _ => {
                return Err("names an unknown protocol: use tlsv1.2, tlsv1.3 or secure, separated by commas");
            }
        };
        allowed = match (word.starts_with('!'), allowed) {
            (true, 0) => 0b1111 & !versions,
            (true, _) => allowed & !versions,
            (false, _) => allowed | versions,
        };
    }
    Ok((allowed >= 0b0100).then_some((allowed & 0b0100 != 0, allowed & 0b1000 != 0)))
}

/// Which of `TLS12` a cipher list allows, by the rules of openssl-ciphers(1).
fn tls12_suites(list: &str) -> Result<[bool; 6], &'static str> {
    if PRESETS.iter().any(|preset| preset.eq_ignore_ascii_case(list)) {
        return Ok([true; 6]);
    }
    let (mut allowed, mut banned) = ([false; 6], [false; 6]);
    for word in list.split([':', ',', ' ', ';']) {
        let (word, command) = word.split_once('@').unwrap_or((word, ""));
        if matches!(command, "SECLEVEL=3" | "SECLEVEL=4" | "SECLEVEL=5") {
            return Err(
                "sets a security level above 2, whose key sizes cannot be enforced: remove @SECLEVEL",
            );
        }
        let names = word.strip_prefix(['!', '-', '+']).unwrap_or(word);
        for (nth, (key, cipher, _)) in TLS12.iter().enumerate() {
            if names.split('+').all(|name| selects(name, key, cipher)) {
                match word.chars().next() {
                    Some('!') => (allowed[nth], banned[nth]) = (false, true),
                    Some('-') => allowed[nth] = false,
                    Some('+') => {}
                    _ => allowed[nth] = !banned[nth],
                }
            }
        }
    }
    Ok(allowed)
}

/// Whether a name in a cipher list includes the ECDHE suite with this key type and cipher.
fn selects(name: &str, key: &str, cipher: &str) -> bool {
    match name {
        "ALL" | "DEFAULT" | "HIGH" | "TLSv1.2" | "ECDH" | "ECDHE" | "EECDH" | "kECDHE" | "kEECDH" => true,
        "aRSA" => key == "RSA",
        "aECDSA" | "ECDSA" => key == "ECDSA",
        "AES" | "AES128" | "AES256" | "CHACHA20" => cipher.starts_with(name),
        "AESGCM" | "FIPS" => cipher.starts_with("AES"),
        _ => name == format!("ECDHE-{key}-{cipher}"),
    }
}
