//! The three ways to tell a standby to leave recovery, and which of them a server has.
//!
//! All end in the same promotion; what makes it safe comes before and after, in `lifecycle::promotion`.

use cluster::Promotion;

use crate::error::{Error, Result};
use crate::programs::Programs;

/// A way that our server has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromotionMethod {
    Function,
    PgCtl,
    TriggerFile,
}

/// Refuses a choice that these programs do not offer.
pub fn check(chosen: Promotion, programs: &Programs) -> Result<()> {
    offered(chosen, programs).map(drop).ok_or_else(|| Error::BadParameter {
        name: "promotion".to_string(),
        why: format!(
            "PostgreSQL {} on this host does not support {chosen}; use 'auto' to select an available method",
            programs.version.major()
        ),
    })
}

pub fn offered(chosen: Promotion, programs: &Programs) -> Option<PromotionMethod> {
    match chosen {
        Promotion::Auto => Some(usual(programs)),
        Promotion::PgPromote => programs.differences.pg_promote.then_some(PromotionMethod::Function),
        Promotion::PgCtl => programs.path("pg_ctl").is_file().then_some(PromotionMethod::PgCtl),
        Promotion::TriggerFile => programs.differences.trigger_file.then_some(PromotionMethod::TriggerFile),
    }
}

pub fn usual(programs: &Programs) -> PromotionMethod {
    let direct = [Promotion::PgPromote, Promotion::PgCtl];
    direct.into_iter().find_map(|choice| offered(choice, programs)).unwrap_or(PromotionMethod::TriggerFile)
}
