//! Creates Tanist's roles on a primary, rotates their passwords and restores them.
//!
//! During a rotation, members know the old and the new passwords (`Keyring`), so replication is not
//! interrupted. A superuser password that Tanist did not generate is never changed. Hashing runs on another
//! thread, so that it cannot delay heartbeats.
//!
//! A superuser may change or drop Tanist's roles, privileges or database, for example by restoring a dump of
//! roles. Open connections keep working, so the damage would show only at the next reconnection or failover.
//! The primary therefore checks these objects every few seconds.

use std::sync::Arc;

use cluster::MemberId;
use os::sync::Mutex;

use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::quote::literal;
use crate::roles::{self, MONITOR, REPLICATION, REWIND, SUPERUSER};
use crate::secrets::Password;
use crate::sql::{DATABASE, SqlConnection, UNLOGGED};

#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SuperuserStatus {
    /// The superuser still has the password that Tanist generated.
    pub ours: bool,
    /// Addresses from which clients are logged in as the superuser.
    pub clients: Vec<String>,
}

/// `invalid_catalog_name`.
const NO_SUCH_DATABASE: &str = "3D000";
/// `object_not_in_prerequisite_state`: the database has `ALLOW_CONNECTIONS false`.
const DATABASE_CLOSED: &str = "55000";
/// Returns the `ALTER DATABASE` statements, if any, that reopen `postgres` to new sessions. Existing sessions
/// do not notice that it is closed.
const REOPEN_DATABASE: &str = "SELECT 'ALTER DATABASE postgres ' || fix FROM pg_database, \
    LATERAL (VALUES (NOT datallowconn, 'ALLOW_CONNECTIONS true'), (datconnlimit = 0, 'CONNECTION LIMIT -1')) AS f (needed, fix) \
    WHERE datname = 'postgres' AND needed";

/// Maintains Tanist's roles on a primary.
pub struct Roles {
    pg: Arc<Instance>,
    /// Held while roles are given their passwords.
    turn: tokio::sync::Mutex<()>,
    /// The fingerprint of the roles as they were last written.
    written: Mutex<Option<String>>,
}

impl Roles {
    pub(crate) fn new(pg: Arc<Instance>) -> Self {
        Self { pg, turn: tokio::sync::Mutex::default(), written: Mutex::default() }
    }

    /// Creates or updates the roles on a promoted server, without waiting for a standby.
    pub async fn ensure_roles(&self) -> Result<()> {
        let _turn = self.turn.lock().await;
        match self.write_roles(&self.pg.sql().await?).await {
            // Ignore a transaction ID wraparound error, so that other members need not wait for a vacuum. The
            // roles already exist through replication, and `repair_objects` retries later.
            Err(why) if why.is_wraparound() => Ok(()),
            written => written,
        }
    }

    /// On a primary, updates Tanist's roles to the current passwords. Returns whether this server is the
    /// primary.
    pub async fn settle_roles(&self) -> Result<bool> {
        let _turn = self.turn.lock().await;
        let sql = self.pg.sql().await?;
        if sql.value("report its recovery status", "SELECT pg_is_in_recovery()").await? != "f" {
            return Ok(false);
        }
        // All passwords change in one transaction, so checking one is enough.
        let there = verifier(&sql, REPLICATION).await?;
        if !matches_verifier(self.pg.site.secrets.used().replication, there).await? {
            self.write_roles(&sql).await?;
        }
        Ok(true)
    }

    /// Creates or updates Tanist's roles. The caller must hold `turn`, so that outdated passwords cannot
    /// overwrite newer ones.
    async fn write_roles(&self, sql: &SqlConnection) -> Result<()> {
        let (used, other) = self.pg.site.secrets.both();
        let renews_superuser = match other.filter(|o| o.superuser != used.superuser) {
            Some(other) => matches_verifier(other.superuser, verifier(sql, SUPERUSER).await?).await?,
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
        run_unlogged(sql, "create Tanist's roles", &all).await?;
        self.note_roles(sql).await
    }

    /// Reports whether Tanist generated the superuser's password, and which clients use that role.
    pub async fn superuser(&self) -> Result<SuperuserStatus> {
        let sql = self.pg.sql().await?;
        let ours =
            matches_verifier(self.pg.site.secrets.used().superuser, verifier(&sql, SUPERUSER).await?).await?;
        let clients = format!(
            "SELECT DISTINCT host(client_addr) FROM pg_stat_activity WHERE usename = '{SUPERUSER}' AND client_addr IS NOT NULL"
        );
        Ok(SuperuserStatus { ours, clients: sql.column("list the superuser's clients", &clients).await? })
    }

    /// Terminates sessions that could have logged in with old passwords, and returns their number. Covers
    /// Tanist's roles, plus the superuser's TCP sessions if `superusers` is true. Keeps sessions that use a
    /// listed member's replication slot.
    pub async fn terminate_foreign_sessions(&self, members: &[MemberId], superusers: bool) -> Result<usize> {
        let slots: Vec<String> = members.iter().map(|m| literal(&m.slot_name())).collect();
        let end = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE (usename IN ('{REPLICATION}', '{REWIND}', '{MONITOR}') \
             OR ({superusers} AND usename = '{SUPERUSER}' AND client_addr IS NOT NULL)) AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active_pid IS NOT NULL AND slot_name IN ({}))",
            if slots.is_empty() { "''".to_string() } else { slots.join(", ") }
        );
        Ok(self.pg.sql().await?.rows("terminate sessions with old passwords", &end).await?.len())
    }

    /// On a primary, restores Tanist's roles, their privileges and the `postgres` database if they were
    /// changed. Does nothing while sessions move.
    pub async fn repair_objects(&self) -> Result<()> {
        let Ok(_committing) = self.pg.own_commits.try_read() else { return Ok(()) };
        let mut kept = self.pg.maintenance.lock().await;
        let sql = match kept.take().filter(|sql| !sql.is_closed()) {
            Some(sql) => sql,
            None => self.connect_or_restore_database().await?,
        };
        for statement in sql.column("describe its database", REOPEN_DATABASE).await? {
            tracing::warn!(statement, "the database that Tanist connects to refuses connections; opening it");
            sql.rows("open the database postgres", &statement).await?;
        }
        let found = sql.value("describe Tanist's roles", &roles::fingerprint()).await?;
        let written = self.written.lock().clone();
        if written.as_ref() != Some(&found) {
            if written.is_some() {
                tracing::warn!("Tanist's roles or their privileges were changed; restoring them");
            }
            // Use the existing session, because the change may prevent new logins.
            let _turn = self.turn.lock().await;
            self.write_roles(&sql).await?;
        }
        *kept = Some(sql);
        Ok(())
    }

    /// Clears the roles' fingerprint before a promotion, so that another primary's changes cause no warning.
    pub fn forget_written(&self) {
        *self.written.lock() = None;
    }

    /// Saves a fingerprint of Tanist's roles after updating them, so that outside changes can be detected.
    async fn note_roles(&self, sql: &SqlConnection) -> Result<()> {
        let written = sql.value("describe Tanist's roles", &roles::fingerprint()).await?;
        *self.written.lock() = Some(written);
        Ok(())
    }

    /// Connects to the `postgres` database, first re-creating or reopening it if necessary. `template1` is
    /// used only briefly, because a session in it makes CREATE DATABASE fail.
    async fn connect_or_restore_database(&self) -> Result<SqlConnection> {
        let statement = match self.pg.sql().await {
            Err(Error::Sql { sqlstate, .. }) if sqlstate == NO_SUCH_DATABASE => {
                format!("CREATE DATABASE {DATABASE} TEMPLATE template0")
            }
            Err(Error::Sql { sqlstate, .. }) if sqlstate == DATABASE_CLOSED => {
                format!("ALTER DATABASE {DATABASE} ALLOW_CONNECTIONS true")
            }
            other => return other,
        };
        tracing::warn!(statement, "the database that Tanist connects to is missing or closed; restoring it");
        let template = SqlConnection::connect_to(&self.pg.site.dir, self.pg.port(), "template1").await?;
        // Before PostgreSQL 15, CREATE DATABASE waits for a checkpoint.
        self.pg.await_checkpointer(template.run("restore the database postgres", &statement), |_| ()).await?;
        self.pg.sql().await
    }

    /// The roles of all links.
    pub async fn link_roles(&self) -> Result<Vec<String>> {
        let query = format!("SELECT rolname FROM pg_roles WHERE starts_with(rolname, '{}_')", roles::LINKS);
        self.pg.shared_sql().await?.column("list the roles of links", &query).await
    }

    /// Whether `role` is a standby cluster's role and has this password.
    pub async fn link_has_password(&self, role: &str, password: Password) -> Result<bool> {
        if !roles::is_link_role(role) {
            return Ok(false);
        }
        let sql = self.pg.sql().await?;
        matches_verifier(password, verifier(&sql, role).await?).await
    }

    /// On the primary, creates a standby cluster's role or, with `renew`, replaces its password. Returns
    /// `false` if the role exists and was left unchanged.
    pub async fn make_link_role(&self, role: &str, verifier: &str, renew: bool) -> Result<bool> {
        if !roles::is_link_role(role) {
            return Err(Error::BadAnswer(format!("'{role}' is not a standby cluster role")));
        }
        let _turn = self.turn.lock().await;
        let sql = self.pg.sql().await?;
        let there =
            sql.rows("look up a role", &format!("SELECT 1 FROM pg_roles WHERE rolname = '{role}'")).await?;
        if !there.is_empty() && !renew {
            return Ok(false);
        }
        run_unlogged(&sql, "create a standby cluster role", &roles::link_statements(role, verifier)).await?;
        Ok(true)
    }
}

/// Runs `statements` in one transaction with statement logging off. After an error logging stays off, so the
/// caller must close the session.
async fn run_unlogged(sql: &SqlConnection, what: &'static str, statements: &[String]) -> Result<()> {
    sql.rows("turn statement logging off", UNLOGGED).await?;
    sql.rows(what, &statements.join(";\n")).await?;
    sql.rows("turn statement logging on", "RESET ALL").await.map(drop)
}

/// Runs on another thread, because a verifier can require any number of hash iterations.
async fn matches_verifier(password: Password, verifier: String) -> Result<bool> {
    off_loop(move || Ok(password.made(&verifier))).await
}

/// The role's stored password verifier; empty if it has none.
async fn verifier(sql: &SqlConnection, role: &str) -> Result<String> {
    let query = format!("SELECT rolpassword FROM pg_authid WHERE rolname = '{role}'");
    Ok(sql.column("read a password verifier", &query).await?.pop().unwrap_or_default())
}
