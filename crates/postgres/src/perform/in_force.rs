//! Holds the commit rule that a primary runs with against the one that we gave it.
//!
//! Watching files finds the usual ways to another rule sooner, and not all: our own files may be
//! edited too. So each probe asks the server.
//!
//! Never chooses a rule: it only writes again what a deed wrote last.

use std::sync::{MutexGuard, PoisonError};

use cluster::Rule;

use crate::config::write_rule;
use crate::error::{Error, Result};
use crate::perform::Hands;

/// The rule that `tanist.sync.conf` was last given, once the server was seen to run with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InForce {
    rule: Rule,
    /// The last probe found another.
    overridden: bool,
}

impl Hands {
    /// Set to `None` before that file is written, so that no older rule is ever written over a newer.
    pub(super) fn in_force(&self) -> MutexGuard<'_, Option<InForce>> {
        self.in_force.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_in_force(&self, rule: &Rule) {
        *self.in_force() = Some(InForce { rule: rule.clone(), overridden: false });
    }

    /// Puts our files right if `found`, the server's `synchronous_standby_names`, is not ours, and says so
    /// then. `before` is `in_force` as of before the server was asked: a rule that changed meanwhile is no finding.
    pub(super) async fn keep_in_force(&self, before: Option<InForce>, found: &str) -> Option<Error> {
        let before = before?;
        let overridden = found != before.rule.to_setting();
        self.in_force().as_mut().filter(|now| **now == before)?.overridden = overridden;
        if !overridden {
            return None;
        }
        let trouble = Error::Overridden { name: "synchronous_standby_names", found: found.to_string() };
        if !before.overridden {
            tracing::error!("{trouble}: our files are written anew");
        }
        if let Err(why) = self.write_anew(!before.overridden).await {
            tracing::debug!(%why, "the commit rule is not put back yet");
        }
        Some(trouble)
    }

    /// Where no file of ours differs, one reload is tried: the edit may have been undone without one.
    async fn write_anew(&self, reload: bool) -> Result<()> {
        let site = &self.site;
        let write = |now: &InForce| write_rule(&site.dir, &now.rule, site.programs.differences, site.run_as);
        let differed = self.in_force().as_ref().map_or(Ok(false), write)?;
        if differed || reload {
            self.owe_reload();
        }
        self.keep_configured(false).await
    }
}
