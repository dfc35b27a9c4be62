//! Validates the `[auth]` section and parses password files.

use std::collections::BTreeMap;

use super::Config;
use super::hba::Hba;
use super::settings::Auth;
use super::types::{AuthKind, AuthMethod};

impl Auth {
    /// Validates the section, and the access rules in the same file.
    pub fn check(&self, config: &Config) -> Result<(), String> {
        match self.kind {
            AuthKind::Cluster if config.cluster.is_none() => {
                return Err(
                    "auth.kind = \"cluster\" requires a [cluster] section: add one, or use \"file\", \
                     \"query\" or \"trust\""
                        .into(),
                );
            }
            AuthKind::File if self.file.is_none() => {
                return Err("auth.kind = \"file\" requires auth.file".into());
            }
            AuthKind::Trust if self.method().needs_secrets() => {
                return Err(
                    "auth.method requires a password, but auth.kind = \"trust\" provides no passwords".into(),
                );
            }
            AuthKind::Cluster | AuthKind::File | AuthKind::Query | AuthKind::Trust => {}
        }
        let has_ca = config.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some());
        match self.method() {
            AuthMethod::Cert if !has_ca => {
                return Err("auth.method = \"cert\" requires tls.client_ca".into());
            }
            AuthMethod::Peer if config.unix_socket.is_none() => {
                return Err("auth.method = \"peer\" requires a [unix_socket] section".into());
            }
            AuthMethod::Reject => return Err("auth.method = \"reject\" would reject every client".into()),
            _ => {}
        }
        // Separate rule files are validated when they are read, at startup and on a reload.
        if self.hba_file.is_none() && self.ident_file.is_none() {
            Hba::load(config.hba_sources())?;
        }
        Ok(())
    }

    /// The authentication method that applies if there are no access rules.
    #[must_use]
    pub fn method(&self) -> AuthMethod {
        let usual = if self.kind == AuthKind::Trust { AuthMethod::Trust } else { AuthMethod::Scram };
        self.method.unwrap_or(usual)
    }
}

/// Splits text at its closing quote, into the unescaped contents and the rest. A doubled quote is an escape.
pub fn unquote(quoted: &str, quote: char) -> Option<(String, &str)> {
    let mut word = String::new();
    let mut chars = quoted.chars();
    loop {
        match chars.next()? {
            c if c == quote && chars.as_str().starts_with(quote) => {
                chars.next();
                word.push(quote);
            }
            c if c == quote => return Some((word, chars.as_str())),
            c => word.push(c),
        }
    }
}

/// Parses PgBouncer's `userlist.txt`, which has one `"name" "secret"` pair on each line. Comments may be in
/// any encoding.
pub fn userlist(bytes: &[u8]) -> Result<BTreeMap<String, String>, String> {
    fn quoted(rest: &str) -> Option<(String, &str)> {
        unquote(rest.trim_start().strip_prefix('"')?, '"')
    }
    let mut users = BTreeMap::new();
    let line_end = if bytes.contains(&b'\n') { b'\n' } else { b'\r' };
    for (number, raw) in (1..).zip(bytes.split(|byte| *byte == line_end)) {
        let text = String::from_utf8_lossy(raw);
        let line = text.trim();
        if line.is_empty() || line.starts_with(';') || line.starts_with('#') {
            continue;
        }
        let pair = quoted(line).and_then(|(name, rest)| quoted(rest).map(|(secret, _)| (name, secret)));
        let (name, secret) =
            pair.ok_or_else(|| format!("line {number} is not of the form \"name\" \"password\""))?;
        if text.as_bytes() != raw && [&name, &secret].iter().any(|w| w.contains(char::REPLACEMENT_CHARACTER))
        {
            return Err(format!("line {number} is not valid UTF-8: convert the file"));
        }
        users.insert(name, secret);
    }
    Ok(users)
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn user_list_may_have_any_line_ends() {
        for end in ["\n", "\r\n", "\r"] {
            let text = ["; users", r#""a" "1""#, r#""b" "2""#].join(end);
            assert_eq!(super::userlist(text.as_bytes()).unwrap().len(), 2, "{end:?}");
        }
    }

    #[test]
    fn unusable_authentication_settings_are_refused() {
        for (auth, why) in [
            ("auth.kind = \"cluster\"", "requires a [cluster]"),
            ("auth.kind = \"file\"", "auth.file"),
            ("auth.kind = \"query\"", "auth.query_user"),
            ("auth = { kind = \"trust\", method = \"md5\" }", "auth.method requires a password"),
            ("auth = { kind = \"trust\", method = \"cert\" }", "tls.client_ca"),
            ("auth = { kind = \"trust\", method = \"peer\" }", "[unix_socket]"),
            ("auth = { kind = \"trust\", method = \"reject\" }", "auth.method = \"reject\""),
            ("auth = { kind = \"trust\", query_user = \"a\" }", "require auth.kind = \"query\""),
            ("auth = { kind = \"query\", query_user = \"a\", query = \"select 1\" }", "$1"),
            (
                "auth = { kind = \"query\", query_user = \"a\", query_database = \"pgbouncer\" }",
                "no [[database]]",
            ),
            ("auth.kind = \"trust\"\nhba = [{ type = \"host\", method = \"trust\" }]", "address is missing"),
            (
                "auth.kind = \"trust\"\ntls = { cert = \"a\", key = \"b\", verify = \"required\" }",
                "tls.client_ca",
            ),
            (
                "auth.kind = \"trust\"\nlistener = [{ address = \"h:1\", proxy_protocol = true }]",
                "no balancers",
            ),
            (
                "auth.kind = \"trust\"\nlistener = [{ address = \"h:1\", balancers = [\"::/0\"] }]",
                "proxy_protocol",
            ),
            (
                "auth.kind = \"trust\"\nlistener = [{ address = \"h:1\", balancers = [\"h\"] }]",
                "network \"h\"",
            ),
            ("auth.kind = \"trust\"\npeer = [{ id = 1, address = \"h:1\" }]", "peer_id"),
        ] {
            let text = format!("{auth}\n[[server]]\naddress = \"db:5432\"\n");
            let error = Config::parse(&text, std::path::Path::new("proxy.toml")).expect_err(auth).to_string();
            assert!(error.starts_with("TAN0002") && error.contains(why), "{auth}: {error}");
        }
    }

    #[test]
    fn comments_of_a_userlist_may_be_in_any_encoding() {
        let users = super::userlist(b"; caf\xe9\r\n\"ann\" \"pw\" caf\xe9\n").expect("it is valid");
        assert_eq!((users.len(), users["ann"].as_str()), (1, "pw"));
        let error = super::userlist(b"\n\"ann\" \"caf\xe9\"").expect_err("a Latin-1 password");
        assert!(error.starts_with("line 2 is not valid UTF-8"), "{error}");
    }
}
