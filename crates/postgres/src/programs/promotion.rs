//! The three ways to tell a standby to leave recovery, and which of them a server has.
//!
//! All end in the same promotion; what makes it safe comes before and after, in `opening`.
//!
//! Never waits for the promotion itself.

use cluster::Promotion;
use nix::sys::signal::Signal;
use os::durable;
use tokio::time::timeout;

use crate::command::{command, run};
use crate::error::{Error, Result};
use crate::layout::TRIGGER_FILE;
use crate::perform::Hands;
use crate::perform::opening::PROMOTE_STALL_LIMIT;
use crate::programs::Programs;
use crate::sql::Sql;

/// A way that our server has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Function,
    PgCtl,
    TriggerFile,
}

/// Refuses a choice that these programs do not offer.
pub(super) fn check(chosen: Promotion, programs: &Programs) -> Result<()> {
    offered(chosen, programs).map(drop).ok_or_else(|| Error::BadParameter {
        name: "promotion".to_string(),
        why: format!(
            "this PostgreSQL {} has no {chosen}; 'auto' takes what there is",
            programs.version.major()
        ),
    })
}

fn offered(chosen: Promotion, programs: &Programs) -> Option<Way> {
    match chosen {
        Promotion::Auto => Some(usual(programs)),
        Promotion::PgPromote => programs.differences.pg_promote.then_some(Way::Function),
        Promotion::PgCtl => programs.path("pg_ctl").is_file().then_some(Way::PgCtl),
        Promotion::TriggerFile => programs.differences.trigger_file.then_some(Way::TriggerFile),
    }
}

fn usual(programs: &Programs) -> Way {
    let direct = [Promotion::PgPromote, Promotion::PgCtl];
    direct.into_iter().find_map(|way| offered(way, programs)).unwrap_or(Way::TriggerFile)
}

impl Hands {
    /// The way that is chosen, made ready. A host that lacks it (it joined later, say) takes
    /// another: a preference never stands in the way of a failover.
    pub(super) async fn way_of_promotion(&self) -> Result<Way> {
        let programs = &self.site.programs;
        let way = offered(self.config().promotion, programs).unwrap_or_else(|| usual(programs));
        if way == Way::TriggerFile {
            // It may have been chosen a moment ago, and the server not know the file's name yet.
            self.keep_configured(false).await?;
        }
        Ok(way)
    }

    /// Tells the server to leave recovery. Without a connection, or where the function fails, it is
    /// sent the file and the signal that `pg_promote()` and `pg_ctl` both use.
    pub(super) async fn ask_for_promotion(&self, way: Way, sql: Option<&Sql>) -> Result<()> {
        let (dir, owner) = (&self.site.dir, self.site.run_as);
        tracing::info!(?way, "the server is promoted");
        let Some(sql) = sql else { return self.signal_promotion().await };
        match way {
            Way::Function => match sql.rows("be promoted", "SELECT pg_promote(false)").await {
                Ok(_) => Ok(()),
                Err(_) => self.signal_promotion().await,
            },
            Way::PgCtl => {
                let pgdata = format!("--pgdata={}", dir.pgdata().display());
                let args = ["promote".to_string(), "--no-wait".to_string(), pgdata];
                let asking =
                    run("pg_ctl", command(&self.site.programs.path("pg_ctl"), &args, owner, dir.dir()));
                timeout(PROMOTE_STALL_LIMIT, asking)
                    .await
                    .map_err(|_| Error::PromotionLate(PROMOTE_STALL_LIMIT))?
                    .map(drop)
            }
            Way::TriggerFile => {
                durable::replace(&dir.conf(TRIGGER_FILE), b"", owner)?;
                // Wakes the startup process, which else looks only when its timer runs out.
                Ok(self.site.guard.signal(Signal::SIGHUP as i32).await?)
            }
        }
    }

    async fn signal_promotion(&self) -> Result<()> {
        durable::replace(&self.site.dir.pgdata().join("promote"), b"", self.site.run_as)?;
        Ok(self.site.guard.signal(Signal::SIGUSR1 as i32).await?)
    }
}
