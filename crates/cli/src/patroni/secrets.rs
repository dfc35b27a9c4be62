//! Tells values that may hold a password. In doubt one does: it is then named, and copied by hand.

use postgres::config::hba::ServerHbaRule;
use serde_json::Value;
use text_file::hba::split_comment;

const WORDS: [&str; 15] = [
    "passw",
    "passphrase",
    "-pass",
    "_pass",
    "sshpass",
    "pwd",
    "secret",
    "token",
    "_key",
    "-key",
    "authorization",
    "bearer",
    "sig=",
    "signature",
    "_salt",
];

/// Whether a setting of that name holds one.
pub fn is_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('.', "_");
    WORDS.iter().any(|word| name.contains(word))
}

/// Every value of a document that stands under such a name.
pub fn all_in(value: &Value) -> Vec<String> {
    let of = |(name, value): (&String, &Value)| match value {
        Value::String(text) if is_name(name) && !text.is_empty() => vec![text.clone()],
        Value::Number(number) if is_name(name) => vec![number.to_string()],
        _ => all_in(value),
    };
    value.as_object().into_iter().flatten().flat_map(of).collect()
}

/// Whether a command or a connection string may hold one, or does hold one of `known`.
pub fn in_command(text: &str, known: &[String]) -> bool {
    let login = |word: &str| word.split_once('@').is_some_and(|(before, _)| before.contains(':'));
    let words: Vec<&str> = text.split_whitespace().collect();
    let by_option = words.windows(2).any(|w| match w[0] {
        "-u" | "--user" => w[1].contains([':', ',']),
        // As fencing agents take it; but `mkdir -p /a`, `cp -p %p` and `ssh -p 22` have none.
        "-p" | "-P" => !w[1].starts_with(['/', '%', '-']) && w[1].parse::<u16>().is_err(),
        _ => false,
    });
    // Paths are passed over, as many a password is 'postgres'.
    let has_known = |word: &str| !word.starts_with('/') && known.iter().any(|k| word.contains(k));
    is_name(text) || by_option || words.iter().any(|word| login(word) || has_known(word))
}

/// Whether a parameter of PostgreSQL's may hold one. Its own do only in commands.
pub fn in_parameter(name: &str, value: &str, known: &[String]) -> bool {
    let free = name.ends_with("_command") || name.ends_with("conninfo") || name.contains('.');
    free && (is_name(name) || in_command(value, known))
}

/// Whether a line of `pg_hba.conf` may hold one before its comment: `ldapbindpasswd`, `radiussecrets`, or
/// credentials in a URL. A line that can't be parsed is judged by all its words.
pub fn in_rule(line: &str) -> bool {
    let in_url = |url: &str| url.split('?').next().is_some_and(|start| start.contains('@')) || is_name(url);
    let in_option = |(name, value): (&str, &str)| {
        is_name(name) || value.split_once("://").is_some_and(|(_, url)| in_url(url))
    };
    match ServerHbaRule::parse(line).filter(|rule| rule.options.iter().all(|option| option.contains('='))) {
        Some(rule) => rule.options.iter().filter_map(|option| option.split_once('=')).any(in_option),
        None => in_command(split_comment(line).0, &[]),
    }
}

/// A line of `pg_hba.conf` or `pg_ident.conf` without its comment, if that may hold one.
pub fn without_secret_comment(line: &str) -> Option<&str> {
    let (rule, comment) = split_comment(line);
    in_command(comment, &[]).then(|| rule.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_told_from_ports_and_paths() {
        let with = [
            "ipmitool -U admin -P x power off",
            "curl -H 'Authorization: x'",
            "curl h/%f?sig=x",
            "lftp -u bob,x h",
        ];
        for command in with {
            assert!(in_command(command, &[]), "{command}");
        }
        for command in ["mkdir -p /wal", "cp -p %p /wal/%f", "ssh -p 22 h"] {
            assert!(!in_command(command, &[]), "{command}");
        }
    }

    #[test]
    fn only_options_that_hold_secrets_count() {
        for (rest, expected) in [
            ("cert map=client_keys", false),
            ("pam pamservice=passwd", false),
            ("password # no secret", false),
            ("ldap ldapurl=\"ldap://l:389/dc=a?uid?sub?(mail=*@a)\"", false),
            ("ldap \"LdapBindPasswd=a b\"", true),
            ("ldap ldapserver=l, ldapbindpasswd=x", true),
            ("ldap ldapurl=ldap://u:p@l/dc=a", true),
            ("radius radiusservers=a,b radiussecrets=c,d", true),
            ("radius radiussecrets = c", true),
            ("ladp ldapbindpasswd=c", true),
        ] {
            assert_eq!(in_rule(&format!("host all all all {rest}")), expected, "{rest}");
        }
    }
}
