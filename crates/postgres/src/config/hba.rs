//! Who may connect, as whom, from where.
//!
//! SCRAM everywhere and `trust` nowhere: the cut of an ack path rests on a
//! walreceiver that can't authenticate without the term's credential (C-5).
//! The agent itself comes through the unix socket as `postgres`, known by its
//! operating-system user: that user can read the files anyway, and a probe each
//! half second should not cost a SCRAM exchange.
//!
//! The cluster's own lines come after those that replication rests on, so that
//! none of them can open or close what is ours, and before the general ones.
//!
//! Never reads what somebody wrote into the files by hand: rules are the same on
//! every member, or a failover would lock people out.

use cluster::policy::CATCH_ALL_OFF;

use crate::error::{Error, Result};
use crate::os_user::RunAs;
use crate::roles::{AGENT, LINKS, MONITOR, REPLICATION, REWIND, SUPERUSER};

/// Names of the operating-system users that are `postgres` through the socket:
/// the agent's and the server's. Empty when neither has a name.
#[must_use]
pub fn local_users(server: RunAs) -> Vec<String> {
    let mut names: Vec<String> = [RunAs::current(), server].iter().filter_map(RunAs::name).collect();
    names.sort();
    names.dedup();
    names
}

/// Longest line of the cluster's.
pub const LINE_BYTES_MAX: usize = 1000;
/// Most lines of the cluster's in one file.
pub const LINES_MAX: usize = 200;
/// Our map of operating-system users.
const MAP: &str = "tanist";
/// Replaces the catch-all. A proxy has applied the rules to its client's address, and proves with a
/// certificate of the cluster's CA that it is a proxy.
const PROXIES: &str = "hostssl  all          all  all  scram-sha-256 clientcert=verify-ca # from the proxies";
/// Of 16 and newer.
const INCLUDES: [&str; 3] = ["include", "include_if_exists", "include_dir"];

/// Which of the two files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum File {
    /// `pg_hba.conf`.
    Hba,
    /// `pg_ident.conf`.
    Ident,
}

impl File {
    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            File::Hba => "pg_hba.conf",
            File::Ident => "pg_ident.conf",
        }
    }

    /// Whether a line of another installation can be one of the cluster's.
    ///
    /// # Errors
    /// Why not, in words.
    pub fn fits(self, line: &str) -> std::result::Result<(), String> {
        self.check(&[line.to_string()]).map_err(|e| e.to_string())?;
        if self == File::Ident {
            return Ok(());
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        let list = |n: usize| words.get(n).unwrap_or(&"").split(',').map(str::to_string).collect::<Vec<_>>();
        let kind = words.first().copied().unwrap_or_default();
        let method = if words.iter().skip(3).any(|w| *w == "trust") { "trust" } else { "" };
        objection(kind, &list(1), &list(2), method).map_or(Ok(()), |why| Err(why.to_string()))
    }

    /// Refuses lines that would mean something else on another member, or reach beyond themselves.
    ///
    /// # Errors
    /// `BadRule`, for the first.
    pub fn check(self, lines: &[String]) -> Result<()> {
        let bad = |line: &String, why: &str| {
            Err(Error::BadRule { file: self.name(), line: line.clone(), why: why.to_string() })
        };
        for (nth, line) in lines.iter().enumerate() {
            let first = line.split_whitespace().next().unwrap_or_default();
            let file = line.split([' ', '\t', ',']).any(|word| word.trim_start_matches('"').starts_with('@'));
            if nth >= LINES_MAX || line.len() > LINE_BYTES_MAX {
                return bad(line, "a file takes at most 200 lines of at most 1000 bytes");
            }
            if first.is_empty() || line.chars().any(|c| c.is_control() && c != '\t') {
                return bad(line, "it is no line of text");
            }
            if line.trim_end().ends_with('\\') {
                return bad(line, "it would take the next line with it");
            }
            if !first.starts_with('#') && (file || INCLUDES.contains(&first)) {
                return bad(line, "it names a file, which would differ from member to member");
            }
            if self == File::Ident && first.trim_matches('"') == MAP {
                return bad(line, "the map 'tanist' says who acts for Tanist itself; take another name");
            }
        }
        Ok(())
    }
}

/// Why a rule that PostgreSQL understands is not taken. `trust` is for roles that are named, and
/// never for replication or a superuser.
#[must_use]
pub fn objection(kind: &str, databases: &[String], users: &[String], method: &str) -> Option<&'static str> {
    if method != "trust" {
        return None;
    }
    if databases.iter().any(|d| d == "replication") {
        return Some(
            "replication without a password would let anybody copy the database, and acknowledge commits",
        );
    }
    // Through the socket, our own rules for the superuser come first.
    let many = |u: &String| u == "all" || u.starts_with('+') || u.starts_with('/') || u == SUPERUSER;
    if kind != "local" && users.iter().any(many) {
        return Some("it would let the superuser in without a password; name the roles that are trusted");
    }
    None
}

/// The text of `pg_ident.conf`; `lines` are the cluster's.
#[must_use]
pub fn map(local_users: &[String], lines: &[String]) -> String {
    let mut text = String::from("# Written by Tanist: edits are lost.\n");
    for user in local_users {
        text.push_str(&format!("{MAP}  \"{user}\"  {AGENT}\n{MAP}  \"{user}\"  {SUPERUSER}\n"));
    }
    for line in lines {
        text.push_str(line);
        text.push('\n');
    }
    text
}

/// The text of `pg_hba.conf`. `encrypted`: only TLS from other hosts. `lines` are the cluster's.
#[must_use]
pub fn rules(encrypted: bool, local_users_nameless: bool, lines: &[String]) -> String {
    let all: Vec<String> =
        sections(encrypted, local_users_nameless, lines).into_iter().flat_map(|s| s.1).collect();
    format!("# Written by Tanist: edits are lost. First match wins.\n{}\n", all.join("\n"))
}

/// The text of `rules` in the syntax of PostgreSQL 11, which has no name for `clientcert=1`.
#[must_use]
pub fn for_version_11(rules: &str) -> String {
    rules.replace(PROXIES, &PROXIES.replace("verify-ca", "1"))
}

/// The same rules in order, in groups with a title.
#[must_use]
pub fn sections(
    encrypted: bool,
    local_users_nameless: bool,
    lines: &[String],
) -> [(&'static str, Vec<String>); 3] {
    let host = if encrypted { "hostssl" } else { "host" };
    let own = if local_users_nameless { "scram-sha-256" } else { "peer map=tanist" };
    let scram = "scram-sha-256";
    let ours = format!("{REPLICATION},{REWIND},{MONITOR}");
    let first = [
        format!("local    all          {SUPERUSER}  {own}"),
        format!("local    replication  {SUPERUSER}  {own}"),
        format!("local    all          {AGENT}  {own}"),
        format!("local    replication  {AGENT}  reject"),
        format!("host     all,replication  {AGENT}  all  reject"),
        format!("local    postgres     {MONITOR}  {scram}"),
        format!("local    all,replication  {ours},+{LINKS}  reject"),
        format!("{host}  replication  {REPLICATION}  all  {scram}"),
        // As which standbys of PostgreSQL 17 and newer read the leader's list of slots.
        format!("{host}  postgres     {ours}  all  {scram}"),
        // Nobody, until a link is made for a standby cluster.
        format!("{host}  replication,postgres  +{LINKS}  all  {scram}"),
        format!("host     all,replication  {ours},+{LINKS}  all  reject"),
    ];
    let (own, off) =
        lines.split_at(lines.iter().position(|line| line == CATCH_ALL_OFF).unwrap_or(lines.len()));
    let last = if off.is_empty() {
        let all = [
            format!("local    all          all  {scram}"),
            format!("{host}  all          all  all  {scram}"),
        ];
        ("Built-in catch-all; 'tanist settings hba catch-all off' removes it", all.into())
    } else {
        let proxies = encrypted.then(|| PROXIES.to_string());
        ("The catch-all is off", proxies.into_iter().chain(off.iter().cloned()).collect())
    };
    [("Built-in rules for Tanist's own roles", first.into()), ("The cluster's rules", own.to_vec()), last]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_trusted_and_beyond_the_host_everything_is_encrypted() {
        for (encrypted, nameless) in [(false, false), (true, false), (true, true)] {
            let text = rules(encrypted, nameless, &[]);
            let methods = text.lines().filter(|l| !l.starts_with('#'));
            for line in methods {
                assert!(!line.contains("trust") && !line.contains("md5"), "{line}");
                assert!(!encrypted || !line.starts_with("host ") || line.ends_with("reject"), "{line}");
                assert!(
                    ["scram-sha-256", "reject", "peer map=tanist"].iter().any(|m| line.ends_with(m)),
                    "{line}"
                );
            }
        }
        assert_eq!(map(&["root".to_string()], &[]).lines().last().unwrap(), "tanist  \"root\"  postgres");
    }

    #[test]
    fn the_clusters_lines_come_after_ours_and_before_the_general_ones() {
        let line = "host all app 10.0.0.0/8 cert".to_string();
        let text = rules(true, false, std::slice::from_ref(&line));
        let at = |part: &str| text.find(part).unwrap();
        assert!(at("all  reject") < at(&line) && at(&line) < at("local    all          all"), "{text}");
    }

    #[test]
    fn without_the_catch_all_only_proxies_pass_the_clusters_lines() {
        let lines = ["host all app 10.0.0.0/8 md5", CATCH_ALL_OFF].map(String::from);
        let text = rules(true, false, &lines);
        assert!(text.ends_with(&format!("{}\n{PROXIES}\n{CATCH_ALL_OFF}\n", lines[0])), "{text}");
        assert!(for_version_11(&text).contains("clientcert=1 #"));
        assert!(rules(false, false, &lines).ends_with(&format!("{}\n", lines.join("\n"))));
    }

    #[test]
    fn lines_that_reach_beyond_themselves_are_refused() {
        let check = |file: File, line: &str| file.check(&[line.to_string()]).is_ok();
        let good =
            ["local app app peer map=os", "# why", "hostssl all \"a b\" ::/0 cert clientcert=verify-full"];
        assert!(good.iter().all(|line| check(File::Hba, line)));
        let long = "x".repeat(LINE_BYTES_MAX + 1);
        let bad =
            ["", " ", "a\nb", "local all all peer \\", "include_dir x", "host all @admins all cert", &long];
        assert!(!bad.iter().any(|line| check(File::Hba, line)));
        assert!(check(File::Ident, "os bob app") && !check(File::Ident, "tanist bob postgres"));
    }

    #[test]
    fn trust_is_for_roles_that_are_named() {
        let says = |kind, database: &str, user: &str, method| {
            objection(kind, &[database.to_string()], &[user.to_string()], method).is_some()
        };
        assert!(says("host", "all", "all", "trust") && says("host", "all", "postgres", "trust"));
        assert!(says("local", "replication", "bob", "trust") && says("hostssl", "a", "+admins", "trust"));
        assert!(!says("host", "all", "all", "scram-sha-256") && !says("host", "app", "app", "trust"));
        assert!(!says("local", "all", "all", "trust"), "the superuser has a line of its own before");
    }
}
