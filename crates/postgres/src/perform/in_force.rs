//! Holds the commit rule that a primary runs with against the one that we gave it.
//!
//! Watching files finds the usual ways to another rule sooner, and not all: our own files may be
//! edited too. So each probe asks the server.
//!
//! Never chooses a rule: it only writes again what a deed wrote last.

use std::sync::{MutexGuard, PoisonError};

use cluster::Rule;

use crate::config::{write_nobody, write_rule};
use crate::error::{Error, Result};
use crate::layout::NodeDir;
use crate::perform::Hands;

/// The rule that `tanist.sync.conf` was last given, once the server was seen to run with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InForce {
    rule: Rule,
    /// The last probe found another.
    overridden: bool,
}

impl Hands {
    pub(super) fn in_force(&self) -> MutexGuard<'_, Option<InForce>> {
        self.in_force.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes that file; `None`: nobody acknowledges. What was in force is forgotten first, so that no probe
    /// writes an older rule over this one.
    pub(super) fn write_names(&self, dir: &NodeDir, rule: Option<&Rule>) -> Result<bool> {
        *self.in_force() = None;
        match rule {
            Some(rule) => write_rule(dir, rule, self.site.programs.differences, self.site.run_as),
            None => write_nobody(dir, self.site.run_as),
        }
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
        if let Err(why) = self.write_anew().await {
            tracing::debug!(%why, "the commit rule is not put back yet");
        }
        Some(trouble)
    }

    /// Reloads also where no file differs: the edit may have been undone without a reload.
    async fn write_anew(&self) -> Result<()> {
        if let Some(now) = &*self.in_force() {
            write_rule(&self.site.dir, &now.rule, self.site.programs.differences, self.site.run_as)?;
        }
        self.keep_configured(true).await
    }
}
