//! A drill as data: what load runs, what is broken, in what order, and what may
//! be missed at most. Written as TOML; a word that means nothing is refused.
//!
//! Never touches a cluster: whatever is wrong with a plan is said before.

use std::path::Path;
use std::time::Duration;

use api::requests::Fault as GuardFault;
use serde::{Deserialize, Serialize};

use crate::error::DrillError;

/// Most clients of one drill.
pub const CLIENTS_MAX: u32 = 1000;
/// Longest that one fault may last: a guard ends any that lasts longer.
pub(crate) const FAULT_S_MAX: f64 = 60.0;
/// Shortest that a killed node is away, in seconds.
const DOWN_S_MIN: f64 = 2.0;
/// Longest that anything else in a plan may take, in seconds.
pub const TIME_S_MAX: f64 = 86_400.0;
/// Most steps.
pub(crate) const STEPS_MAX: usize = 100;

/// A plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Its name.
    pub name: String,
    /// What it is for, in a sentence.
    #[serde(default)]
    pub about: String,
    /// What clients do meanwhile.
    #[serde(default)]
    pub load: Traffic,
    /// What the verdict rests on.
    #[serde(default)]
    pub limits: Limits,
    /// What is broken, in this order.
    #[serde(default, rename = "step")]
    pub steps: Vec<Step>,
}

/// What clients do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Traffic {
    /// How many there are (`ab -c`).
    pub clients: u32,
    /// Requests a second of all together; 0: each asks as soon as it is answered.
    pub rate: u32,
    /// Which part of the requests read, from 0 to below 1.
    pub read_share: f64,
    /// The clients come one by one within this time.
    pub ramp_s: f64,
    /// The drill goes on until so many requests were answered (`ab -n`).
    pub requests: u64,
    /// The drill takes at least so long.
    pub duration_s: f64,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { clients: 8, rate: 400, read_share: 0.25, ramp_s: 0.0, requests: 0, duration_s: 0.0 }
    }
}

/// What may be missed at most; what is not limited is only told.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Longest time without an acknowledged write, in any step.
    pub max_gap_s: Option<f64>,
    /// Requests that were not answered as they should be.
    pub max_errors: Option<u64>,
    /// Acknowledged writes that are gone.
    pub max_lost: u64,
    /// How old what a read shows may be.
    pub max_stale_s: Option<f64>,
}

/// One fault, and what is around it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// What is done.
    pub fault: Fault,
    /// Its name in the report; the fault's without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// To whom: `leader`, `standby`, or a node by its name.
    #[serde(default = "leader")]
    pub on: String,
    /// How long it lasts; of no meaning for some.
    #[serde(default)]
    pub for_s: f64,
    /// Load alone before it.
    #[serde(default = "calm")]
    pub calm_s: f64,
}

fn leader() -> String {
    "leader".to_string()
}

fn calm() -> f64 {
    2.0
}

/// What can be broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "kebab-case")]
#[display(rename_all = "kebab-case")]
pub enum Fault {
    /// A planned change of leaders.
    Switchover,
    /// The postmaster alone is killed.
    KillPostmaster,
    /// Every process of the node at once.
    KillNode,
    /// The agent alone.
    KillAgent,
    /// The agent stands still.
    FreezeAgent,
    /// The postmaster stands still.
    FreezePostmaster,
    /// Nothing comes or goes, and nobody is told.
    CutNetwork,
    /// The disk does few writes a second.
    SlowDisk,
    /// The wall clock jumps an hour ahead, and back.
    JumpClock,
    /// Writes to the WAL volume do not complete.
    FreezeWalVolume,
    /// The WAL volume has no free space.
    FillWalVolume,
}

impl Fault {
    /// What a host's guard calls it; `None` for what no guard makes.
    pub(crate) fn by_guard(self) -> Option<GuardFault> {
        match self {
            Self::Switchover | Self::JumpClock | Self::FreezeWalVolume | Self::FillWalVolume => None,
            Self::KillPostmaster => Some(GuardFault::KillPostmaster),
            Self::KillNode => Some(GuardFault::KillNode),
            Self::KillAgent => Some(GuardFault::KillAgent),
            Self::FreezeAgent => Some(GuardFault::FreezeAgent),
            Self::FreezePostmaster => Some(GuardFault::FreezePostmaster),
            Self::CutNetwork => Some(GuardFault::CutNetwork),
            Self::SlowDisk => Some(GuardFault::SlowDisk),
        }
    }

    /// Whether the node's WAL is moved to a temporary volume for it.
    pub(crate) fn needs_volume(self) -> bool {
        matches!(self, Self::FreezeWalVolume | Self::FillWalVolume)
    }

    fn needs_duration(self) -> bool {
        match self {
            Self::Switchover | Self::KillPostmaster | Self::KillNode => false,
            Self::KillAgent | Self::FreezeAgent | Self::FreezePostmaster => true,
            Self::CutNetwork | Self::SlowDisk | Self::JumpClock => true,
            Self::FreezeWalVolume | Self::FillWalVolume => true,
        }
    }

    /// What is done to `node`, in words.
    #[must_use]
    pub fn describe(self, node: &str) -> String {
        match self {
            Self::Switchover => format!("switch over from {node}"),
            Self::KillPostmaster => format!("kill the postmaster of {node} (SIGKILL)"),
            Self::KillNode => format!("kill all processes of {node} to simulate a host failure"),
            Self::KillAgent => format!("kill the agent of {node} and keep it down"),
            Self::FreezeAgent => format!("freeze the agent of {node} (SIGSTOP)"),
            Self::FreezePostmaster => format!("freeze the postmaster of {node} (SIGSTOP)"),
            Self::CutNetwork => format!("partition {node} from the network by dropping packets"),
            Self::SlowDisk => format!("throttle the disk of {node} to 25 writes per second"),
            Self::JumpClock => format!("move the wall clock of {node} one hour ahead"),
            Self::FreezeWalVolume => format!("freeze the WAL volume of {node}"),
            Self::FillWalVolume => format!("fill the WAL volume of {node}"),
        }
    }
}

impl Step {
    /// Its name in the report.
    #[must_use]
    pub fn title(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.fault.to_string())
    }

    /// How long the fault lasts; a killed node stays away for two seconds at least.
    pub(crate) fn lasts(&self) -> Duration {
        // Its start is ordered before it is killed, and must not come first.
        let least = if self.fault == Fault::KillNode { DOWN_S_MIN } else { 0.0 };
        Duration::from_secs_f64(self.for_s.max(least))
    }

    /// Whether it would do what it says.
    fn check(&self) -> Result<(), String> {
        let title = self.title();
        if self.fault == Fault::Switchover && self.on != "leader" {
            return Err(format!(
                "step {title} is a switchover, which always applies to the primary: remove 'on'"
            ));
        }
        if self.fault.needs_duration() && self.for_s == 0.0 {
            return Err(format!("step {title} requires for_s, the duration of the fault in seconds"));
        }
        Ok(())
    }
}

impl Plan {
    /// Reads one from a file.
    pub(crate) fn load(path: &Path) -> Result<Self, DrillError> {
        let file = path.display().to_string();
        let text = text_file::read(path);
        let text = text.map_err(|e| DrillError::Unreadable { path: file.clone(), why: e.to_string() })?;
        Self::parse(&text).map_err(|why| DrillError::Wrong { path: file, why })
    }

    /// Understands one.
    ///
    /// # Errors
    /// What is wrong, and in which line.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let plan: Self = toml::from_str(text).map_err(|e| text_file::toml_error(text, &e))?;
        plan.check()?;
        Ok(plan)
    }

    /// Whether its numbers make sense.
    ///
    /// # Errors
    /// The first that does not.
    pub fn check(&self) -> Result<(), String> {
        let within = |name: &str, value: f64, max: f64| {
            let good = (0.0..=max).contains(&value);
            if good {
                Ok(())
            } else {
                Err(format!("{name} is {value}, but must be between 0 and {max} seconds"))
            }
        };
        let load = &self.load;
        if !(1..=CLIENTS_MAX).contains(&load.clients) {
            return Err(format!("clients is {}, but must be between 1 and {CLIENTS_MAX}", load.clients));
        }
        if !(0.0..1.0).contains(&load.read_share) {
            let share = load.read_share;
            return Err(format!("read_share is {share}, but must be at least 0 and less than 1"));
        }
        within("ramp_s", load.ramp_s, TIME_S_MAX)?;
        within("duration_s", load.duration_s, TIME_S_MAX)?;
        within("max_gap_s", self.limits.max_gap_s.unwrap_or(0.0), TIME_S_MAX)?;
        within("max_stale_s", self.limits.max_stale_s.unwrap_or(0.0), TIME_S_MAX)?;
        if self.steps.len() > STEPS_MAX {
            return Err(format!("the plan has {} steps, but the maximum is {STEPS_MAX}", self.steps.len()));
        }
        for step in &self.steps {
            within(&format!("for_s of {}", step.title()), step.for_s, FAULT_S_MAX)?;
            within(&format!("calm_s of {}", step.title()), step.calm_s, TIME_S_MAX)?;
            step.check()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_says_what_is_wrong_with_it_and_where() {
        let check = |text: &str, wanted: &str| {
            let why = Plan::parse(text).expect_err(text);
            assert!(why.contains(wanted), "{text:?}: {why}");
        };
        check("name = 'a'\n[[step]]\nfault = 'explode'", "line 3: fault: unknown variant `explode`");
        check("name = 'a'\n[load]\nclinets = 3", "line 3: unknown field `clinets`");
        check("about = 'a'", "missing field `name`");
        check("name = 'a'\n[load]\nclients = 0", "clients is 0");
        check("name = 'a'\n[load]\nread_share = 1.0", "read_share is 1");
        check("name = 'a'\n[[step]]\nfault = 'kill-node'\nfor_s = 61", "for_s of kill-node is 61");
        check("name = 'a'\n[limits]\nmax_gap_s = -1", "max_gap_s is -1");
        check("name = 'a'\n[[step]]\nfault = 'freeze-agent'", "freeze-agent requires for_s");
        check("name = 'a'\n[[step]]\nfault = 'switchover'\non = 'n2'", "'on'");
    }

    #[test]
    fn what_is_not_said_has_a_default() {
        let plan = Plan::parse("name = 'a'\n[[step]]\nfault = 'cut-network'\non = 'n2'\nfor_s = 3").unwrap();
        let step = &plan.steps[0];
        assert_eq!((step.title().as_str(), step.on.as_str(), step.calm_s), ("cut-network", "n2", 2.0));
        assert_eq!((plan.load.clients, plan.limits.max_lost), (8, 0));
    }
}
