//! Restores the roles, privileges and database that Tanist relies on.
//!
//! A superuser may change or drop any of them, for example by restoring a dump of roles or rotating
//! every password. Open connections keep working, so the damage would show only at the next
//! reconnection or failover. The primary therefore checks them every few seconds.

use std::sync::PoisonError;

use crate::error::{Error, Result};
use crate::perform::Hands;
use crate::roles;
use crate::sql::{DATABASE, Sql};

/// `invalid_catalog_name`.
const NO_SUCH_DATABASE: &str = "3D000";
/// `object_not_in_prerequisite_state`: the database has `ALLOW_CONNECTIONS false`.
const DATABASE_CLOSED: &str = "55000";
/// The statements that are needed to let new sessions in; existing ones do not notice the need.
const REOPEN_DATABASE: &str = "SELECT 'ALTER DATABASE postgres ' || fix FROM pg_database, \
    LATERAL (VALUES (NOT datallowconn, 'ALLOW_CONNECTIONS true'), (datconnlimit = 0, 'CONNECTION LIMIT -1')) AS f (needed, fix) \
    WHERE datname = 'postgres' AND needed";

impl Hands {
    /// Restores Tanist's objects if they differ from what was last written. Only for a primary.
    ///
    /// # Errors
    /// `Sql` and its kin.
    pub async fn repair_objects(&self) -> Result<()> {
        let mut kept = self.keeping.lock().await;
        let sql = match kept.take().filter(|sql| !sql.is_closed()) {
            Some(sql) => sql,
            None => self.connect_or_restore_database().await?,
        };
        for statement in
            sql.rows("describe its database", REOPEN_DATABASE).await?.iter().filter_map(|row| row.get(0))
        {
            tracing::warn!(statement, "the database that Tanist connects to refuses connections; opening it");
            sql.rows("open the database postgres", statement).await?;
        }
        let found = sql.value("describe Tanist's roles", &roles::fingerprint()).await?;
        let written = self.roles_written.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if written.as_ref() != Some(&found) {
            if written.is_some() {
                tracing::warn!("Tanist's roles or their privileges were changed; restoring them");
            }
            // Through this session, because the change may be what keeps a new one out.
            let _turn = self.minding_roles.lock().await;
            self.write_roles(&sql).await?;
        }
        *kept = Some(sql);
        Ok(())
    }

    /// Records the roles as they were just written.
    pub(super) async fn note_roles(&self, sql: &Sql) -> Result<()> {
        let written = sql.value("describe Tanist's roles", &roles::fingerprint()).await?;
        *self.roles_written.lock().unwrap_or_else(PoisonError::into_inner) = Some(written);
        Ok(())
    }

    /// `template1` is used only briefly, because a session in it makes CREATE DATABASE fail.
    async fn connect_or_restore_database(&self) -> Result<Sql> {
        let statement = match self.sql().await {
            Err(Error::Sql { sqlstate, .. }) if sqlstate == NO_SUCH_DATABASE => {
                format!("CREATE DATABASE {DATABASE} TEMPLATE template0")
            }
            Err(Error::Sql { sqlstate, .. }) if sqlstate == DATABASE_CLOSED => {
                format!("ALTER DATABASE {DATABASE} ALLOW_CONNECTIONS true")
            }
            other => return other,
        };
        tracing::warn!(statement, "the database that Tanist connects to is missing or closed; restoring it");
        let template = Sql::connect_to(&self.site.dir, self.port(), "template1").await?;
        // Before PostgreSQL 15, CREATE DATABASE waits for a checkpoint.
        self.await_checkpointer(template.run("restore the database postgres", &statement), |_| ()).await?;
        self.sql().await
    }
}
