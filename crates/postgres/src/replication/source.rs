//! The way to another cluster, which ours follows: how we log in there, and what its servers say.
//!
//! A link has a role of its own, so that neither cluster knows the other's passwords, and either may
//! replace them.
//!
//! Never makes a slot there: the source's disk must not depend on a line between two sites.

use std::path::PathBuf;
use std::sync::PoisonError;
use std::time::Duration;

use cluster::standby::{Sight, Source};
use cluster::{Lsn, Timeline};
use os::durable;
use wal::page::Form;

use super::remote::{FILES, Files, RemoteWal};
use crate::command::run;
use crate::config::Transport;
use crate::config::parameters::NOTICE;
use crate::error::{Error, Result};
use crate::perform::{Hands, rebuild, split_address};
use crate::roles;
use crate::secrets::Password;

/// Longest that a look may take: a proxy with no leader holds it for longer, and an operator waits for it.
const LOOK_LIMIT: Duration = Duration::from_secs(3);

/// What it takes to log in at a source, with its files in place.
#[derive(Clone, Debug)]
pub struct Access {
    pub(crate) source: Source,
    pub(crate) password: Password,
    pub(crate) transport: Transport,
    passfile: PathBuf,
}

impl Access {
    /// Removes its files; what can't be is of no harm in a folder of secrets.
    pub fn discard(self) {
        let _ = durable::remove(&self.passfile);
        let _ = durable::remove(&self.passfile.with_extension("crt"));
    }
}

impl Hands {
    /// Writes the files for logins at `source`, under a `name` that nobody else writes at the same time.
    ///
    /// # Errors
    /// `File`.
    pub fn access(&self, name: &str, source: &Source, password: &Password) -> Result<Access> {
        let passfile = self.site.dir.secrets().join(name).with_extension("passfile");
        let (ca, owner) = (passfile.with_extension("crt"), self.site.run_as);
        durable::replace_if_other(&passfile, password.passfile_line(&source.role).as_bytes(), owner)?;
        durable::replace_if_other(&ca, source.authority.as_bytes(), owner)?;
        let transport = if source.authority.is_empty() { Transport::Plain } else { Transport::Tls { ca } };
        Ok(Access { source: source.clone(), password: password.clone(), transport, passfile })
    }

    /// From now on a deed that is given one of that source's addresses logs in so.
    pub fn set_access(&self, access: Option<Access>) {
        *self.access.lock().unwrap_or_else(PoisonError::into_inner) = access;
    }

    /// `None` for a server of our own cluster.
    pub(crate) fn access_to(&self, address: &str) -> Option<Access> {
        let access = self.access.lock().unwrap_or_else(PoisonError::into_inner).clone();
        access.filter(|a| a.source.proxies.iter().chain(&a.source.servers).any(|known| known == address))
    }

    pub(crate) fn conninfo_of(&self, access: &Access, address: &str) -> Result<String> {
        let ((host, port), differences) = (split_address(address)?, self.site.programs.differences);
        let Access { source, passfile, transport, .. } = access;
        Ok(rebuild::source(&host, port, &source.role, passfile, differences, transport) + " dbname=postgres")
    }

    /// What the server at or behind `address` says. Asked on a replication connection: only there a standby
    /// tells its timeline, and a proxy gives both questions to one server.
    ///
    /// # Errors
    /// `ProgramFailed` where it can't be asked, `BadAnswer`.
    pub async fn sight(&self, access: &Access, address: &str) -> Result<Sight> {
        let conninfo = self.conninfo_of(access, address)? + " replication=database";
        let query = format!(
            "SELECT json_build_array(NOT pg_is_in_recovery(), (pg_control_checkpoint()).timeline_id, \
             (pg_control_init()).bytes_per_wal_segment, nullif(current_setting('{NOTICE}', true), '')::json, \
             EXISTS (SELECT FROM pg_stat_wal_receiver), ({FILES}))"
        );
        let args = ["-XqAtw", "-d", &conninfo, "-c", "IDENTIFY_SYSTEM", "-c", &query].map(String::from);
        let asked = tokio::time::timeout(LOOK_LIMIT, run("psql", self.program("psql", &args))).await;
        let late = |_| Error::ProgramFailed {
            program: "psql",
            why: format!("{address} did not answer in {LOOK_LIMIT:?}"),
        };
        let said = String::from_utf8_lossy(&asked.map_err(late)??.stdout).into_owned();
        sight_in(&said, address).ok_or_else(|| Error::BadAnswer(format!("{address} told no history")))
    }

    /// Whether our server shows no notice, and would show none after a start.
    ///
    /// # Errors
    /// It runs and can't be asked.
    pub async fn has_withdrawn(&self) -> Result<bool> {
        if self.config().notice.is_some() {
            return Ok(false);
        }
        if self.site.guard.status().await?.postmaster.is_none() {
            return Ok(true);
        }
        let shown = format!("SELECT 1 WHERE current_setting('{NOTICE}', true) <> ''");
        Ok(self.sql().await?.rows("tell its notice", &shown).await?.is_empty())
    }

    /// On a leader: makes the role of a link, or with `renew` gives it a new password. `false`: it is there
    /// already, and stays as it is.
    ///
    /// # Errors
    /// `Sql` and its kin.
    pub async fn make_link_role(&self, role: &str, verifier: &str, renew: bool) -> Result<bool> {
        if !roles::is_of_a_link(role) {
            return Err(Error::BadAnswer(format!("'{role}' is no role of a link")));
        }
        let _turn = self.minding_roles.lock().await;
        let sql = self.sql().await?;
        let there =
            sql.rows("look for a role", &format!("SELECT 1 FROM pg_roles WHERE rolname = '{role}'")).await?;
        if !there.is_empty() && !renew {
            return Ok(false);
        }
        sql.rows("log no statement", "SET log_statement = 'none'").await?;
        sql.rows("make a link's role", &roles::link_statements(role, verifier).join(";\n")).await?;
        Ok(true)
    }
}

/// Of `IDENTIFY_SYSTEM`'s row, and the JSON after it.
fn sight_in(said: &str, address: &str) -> Option<Sight> {
    let (identity, json) = said.split_once('\n')?;
    let mut columns = identity.split('|');
    let (sysid, timeline) = (columns.next()?.parse().ok()?, Timeline(columns.next()?.parse().ok()?));
    let end = columns.next()?.parse().ok()?;
    let (primary, checkpoint, segment_bytes, notice, streams, files): (_, Timeline, u32, _, _, Files) =
        serde_json::from_str(json).ok()?;
    // Only names of files are judged by it.
    let form =
        segment_bytes.is_power_of_two().then_some(Form { magic: 0, sysid, page_bytes: 0, segment_bytes })?;
    let wal = RemoteWal::of(files, address, timeline, &form).ok()?;
    let (address, oldest) = (address.to_string(), Lsn(form.segment_start(wal.oldest)));
    Some(Sight {
        address,
        sysid,
        primary,
        checkpointed: checkpoint == timeline,
        lineage: wal.lineage,
        oldest,
        end,
        notice,
        unanimous: false,
        streams,
    })
}
