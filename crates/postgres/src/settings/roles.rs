//! The passwords of our roles: in a server that leads, and towards the one that we follow.
//!
//! While they are replaced, the members know both old and new ones ([`crate::keyring`]), so a
//! connection that stands is never ended, and a new one finds one of them good.
//!
//! Files and hashes have threads of their own, as heartbeats may share the caller's.
//!
//! Never touches a superuser's password that is not of our making.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use cluster::MemberId;

use crate::blocking::off_loop;
use crate::config::upstream;
use crate::error::{Error, Result};
use crate::perform::Hands;
use crate::quote::literal;
use crate::roles::{self, MONITOR, REPLICATION, REWIND, SUPERUSER};
use crate::secrets::Password;
use crate::sql::{Sql, text};

/// Whose the superuser's password is, and who may be using it.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Superuser {
    /// It is the one that Tanist made.
    pub ours: bool,
    /// Addresses from which clients are logged in as the superuser.
    pub clients: Vec<String>,
}

impl Hands {
    /// Makes or refreshes the roles, without waiting for a standby; only on a server that was promoted.
    ///
    /// # Errors
    /// `Sql` and its kin.
    pub async fn ensure_roles(&self) -> Result<()> {
        let _turn = self.minding_roles.lock().await;
        self.write_roles(&self.sql().await?).await
    }

    /// Where this server takes writes, our roles have the passwords in use when this returns.
    /// Returns whether it does.
    ///
    /// # Errors
    /// `Sql` and its kin.
    pub async fn settle_roles(&self) -> Result<bool> {
        let _turn = self.minding_roles.lock().await;
        let sql = self.sql().await?;
        if sql.value("tell whether it recovers", "SELECT pg_is_in_recovery()").await? != "f" {
            return Ok(false);
        }
        // All are changed in one transaction, so one speaks for all.
        let there = verifier(&sql, REPLICATION).await?;
        if !made(self.site.secrets.used().replication, there).await? {
            self.write_roles(&sql).await?;
        }
        Ok(true)
    }

    /// What is in use is read here, in our turn: whoever changes that has its own turn afterwards, so
    /// nothing old is written over it.
    pub(super) async fn write_roles(&self, sql: &Sql) -> Result<()> {
        let (used, other) = self.site.secrets.both();
        let renews_superuser = match other.filter(|o| o.superuser != used.superuser) {
            Some(other) => made(other.superuser, verifier(sql, SUPERUSER).await?).await?,
            None => false,
        };
        let made = move || {
            let mut all = roles::statements(&used);
            if renews_superuser {
                all.push(format!("ALTER ROLE {SUPERUSER} PASSWORD {}", literal(&used.superuser.verifier())));
            }
            Ok(all)
        };
        let all = off_loop(made).await?;
        sql.rows("log no statement", "SET log_statement = 'none'").await?;
        sql.rows("make Tanist's roles", &all.join(";\n")).await?;
        self.note_roles(sql).await
    }

    /// Whose the superuser's password is.
    ///
    /// # Errors
    /// `Sql` and its kin.
    pub async fn superuser(&self) -> Result<Superuser> {
        let sql = self.sql().await?;
        let ours = made(self.site.secrets.used().superuser, verifier(&sql, SUPERUSER).await?).await?;
        let clients = format!(
            "SELECT DISTINCT host(client_addr) FROM pg_stat_activity WHERE usename = '{SUPERUSER}' AND client_addr IS NOT NULL"
        );
        let rows = sql.rows("list the superuser's clients", &clients).await?;
        Ok(Superuser { ours, clients: rows.iter().filter_map(|r| r.get(0)).map(str::to_string).collect() })
    }

    /// Ends what is logged in as one of our roles and holds no slot of `members`, and on request what
    /// came as the superuser over the network: by passwords that are good no more. Returns how many
    /// there were.
    ///
    /// # Errors
    /// `Sql` and its kin.
    pub async fn end_strangers(&self, members: &[MemberId], superusers: bool) -> Result<usize> {
        let slots: Vec<String> = members.iter().map(|m| literal(&m.slot_name())).collect();
        let end = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE (usename IN ('{REPLICATION}', '{REWIND}', '{MONITOR}') \
             OR ({superusers} AND usename = '{SUPERUSER}' AND client_addr IS NOT NULL)) AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active_pid IS NOT NULL AND slot_name IN ({}))",
            if slots.is_empty() { "''".to_string() } else { slots.join(", ") }
        );
        Ok(self.sql().await?.rows("end sessions with old passwords", &end).await?.len())
    }

    /// The credential by which our server follows its leader is the one that the leader has, from its
    /// next connection on.
    ///
    /// # Errors
    /// `File`.
    pub async fn renew_credential(&self) -> Result<()> {
        let (dir, secrets) = (self.site.dir.clone(), self.site.secrets.clone());
        let differences = self.site.programs.differences;
        off_loop(move || match upstream::term_on_disk(&dir, differences)? {
            Some(term) => {
                write_over(&dir.passfile(term), &secrets.shown().replication.passfile_line(REPLICATION))
            }
            None => Ok(()),
        })
        .await
    }
}

/// Written in place, and never made: who cuts the ack path removes it, for good (C-5).
fn write_over(path: &Path, line: &str) -> Result<()> {
    let mut file = match OpenOptions::new().read(true).write(true).open(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(Error::file("open", path))?,
    };
    let mut there = String::new();
    file.read_to_string(&mut there).map_err(Error::file("read", path))?;
    if there == line {
        return Ok(());
    }
    let length = u64::try_from(line.len()).unwrap_or_default();
    let written = file.write_all_at(line.as_bytes(), 0).and_then(|()| file.set_len(length));
    written.and_then(|()| file.sync_all()).map_err(Error::file("write", path))
}

/// Whether `verifier` is of this password: thousands of hashes, or as many as somebody has set for it.
async fn made(password: Password, verifier: String) -> Result<bool> {
    off_loop(move || Ok(password.made(&verifier))).await
}

/// What the server has of a role's password; empty: nothing.
async fn verifier(sql: &Sql, role: &str) -> Result<String> {
    let query = format!("SELECT rolpassword FROM pg_authid WHERE rolname = '{role}'");
    let rows = sql.rows("read a verifier", &query).await?;
    Ok(rows.first().and_then(|row| text(row, "rolpassword")).unwrap_or_default().to_string())
}
