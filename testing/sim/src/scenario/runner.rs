//! Interprets a scenario and checks its expectations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::command::{Change, Kind, MemberState, Registration, Tags};
use cluster::state::Phase;
use cluster::{Durability, NodeId, Reason, Settings};

use super::outage;
use crate::actor::operator;
use crate::base::clock::{Clock, ms, us};
use crate::base::disk::Disk;
use crate::base::mutation::Mutation;
use crate::base::network::LinkConditions;
use crate::base::syntax::{ScenarioLine, parse, span};
use crate::fault;
use crate::state::client::WriteOutcome;
use crate::state::history::ObservedEvent;
use crate::state::host::Host;
use crate::world::point::ArmedFault;
use crate::world::{RECENT, World};

/// The timeout of scenario commands that wait implicitly, such as `lead` and `write`.
pub const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct ScenarioFailure {
    /// The violated invariant, or `None` if a command or an expectation failed.
    pub invariant: Option<&'static str>,
    /// A report with the failing line, the state of each host and the cluster's history.
    pub text: String,
}

/// Runs a scenario without a mutation, and returns the final world or the failure report.
pub fn check(text: &str) -> Result<World, String> {
    let (world, outcome) = run(text, None, false);
    outcome.map(|()| world).map_err(|f| f.text)
}

/// Runs a scenario with an optional mutation. If `keep` is set, the returned world has a text trace.
pub fn run(text: &str, mutation: Option<Mutation>, keep: bool) -> (World, Result<(), ScenarioFailure>) {
    let lines = parse(text);
    let seed = lines.iter().find(|l| l.word(0) == "seed").and_then(|l| l.word(1).parse().ok());
    let mut world = World::new(seed);
    world.mutation = mutation;
    Mutation::arm(mutation);
    if keep {
        world.trace.keep();
    }
    let mut interpreter =
        Interpreter { world, settings: Settings::default(), tagged: BTreeSet::new(), raft: false };
    for line in &lines {
        let told = interpreter.line(line);
        let violation = interpreter.world.violation.clone();
        if let Some(violation) = violation {
            let (invariant, what) = (
                violation.invariant,
                format!("invariant violated: {}: {}", violation.invariant, violation.what),
            );
            let at = interpreter.world.now;
            interpreter.world.trace.line(at, "-", &what);
            let text = interpreter.failure_report(line, &what);
            return (interpreter.world, Err(ScenarioFailure { invariant: Some(invariant), text }));
        }
        if let Err(why) = told {
            let text = interpreter.failure_report(line, &why);
            return (interpreter.world, Err(ScenarioFailure { invariant: None, text }));
        }
    }
    (interpreter.world, Ok(()))
}

struct Interpreter {
    world: World,
    settings: Settings,
    /// The members tagged `no_failover`.
    tagged: BTreeSet<NodeId>,
    /// Whether the store runs the real Raft code.
    raft: bool,
}

impl Interpreter {
    fn failure_report(&self, line: &ScenarioLine, why: &str) -> String {
        use std::fmt::Write as _;
        let w = &self.world;
        let mut out = format!("line {}: {}\n  {why}\n", line.number, line.words.join(" "));
        let leadership = &w.truth.leadership;
        let _ = writeln!(
            out,
            "  at {} ms: term {} {:?} leader {:?}",
            w.now / 1000,
            leadership.term,
            leadership.phase,
            leadership.leader
        );
        let rules: Vec<_> = w.truth.rules.iter().map(|r| (r.term.0, r.rule_number, &r.rule)).collect();
        let _ = writeln!(out, "  rules {rules:?}");
        for e in w.truth.history.iter().rev().take(25).rev() {
            let _ = writeln!(out, "  {:>6} ms  {}: {}", e.at_ms, e.by, e.reason);
        }
        for n in &w.hosts {
            let s = &n.server;
            let _ = writeln!(
                out,
                "  {}: {}{:?} end {} tli {} upstream {:?} receiver {} promise {} resigned {} action {:?} waiting {:?} member {:?}",
                n.name,
                if n.up { "" } else { "off " },
                s.state,
                s.wal.end(),
                s.wal.lineage.timeline,
                s.upstream,
                s.receiver.is_some(),
                n.promises.promise,
                n.promises.resigned,
                n.agent.running.as_ref().map(|d| (&d.action, d.step)),
                n.agent.controller.waiting(),
                w.truth.members.get(&n.name).map(|m| (&m.state, m.reinit, m.leaving)),
            );
        }
        out.push_str(&w.front.describe());
        let _ = writeln!(out, "  last refusal: {:?}", w.refused);
        out
    }

    fn line(&mut self, line: &ScenarioLine) -> Result<(), String> {
        match line.word(0) {
            "seed" => Ok(()),
            "cluster" => self.cluster(line),
            "weather" => self.weather(line),
            "store" => self.store(line),
            "lead" => self.lead(line).map(|()| self.form_group()),
            "late" => crate::scenario::late_state::begin(&mut self.world, &self.settings, line)
                .map(|()| self.form_group()),
            "load" => self.load(line),
            "write" => self.write(line),
            "try" => {
                self.try_write(line.word(1));
                Ok(())
            }
            "wait" => {
                self.world.run_for(span(line.word(1))?);
                Ok(())
            }
            "when" => self.arm(line),
            "forfeit" => {
                let write = *self.world.named.get(line.word(1)).ok_or("no such write")?;
                self.world.writes[write as usize].forfeited = true;
                Ok(())
            }
            "expect" => self.expect(line),
            "rehearse" => self.rehearse(line),
            "obey" => {
                super::advice::obey(&mut self.world);
                Ok(())
            }
            "examine" => super::promise::examine(&mut self.world, line),
            "crowd" => {
                self.world.refused = operator::crowd(&mut self.world);
                Ok(())
            }
            "end" => self.end(),
            "switchover" | "failover" | "pause" | "resume" | "raise-level" | "reinit" | "remove" | "add"
            | "durability" | "acks" | "cancel" | "maintenance" | "restart" | "reload" | "tag" | "zones"
            | "detection" | "upgrade" | "restore-in-place" | "cancel-cutover" => {
                operator::ask(&mut self.world, line)
            }
            _ => fault::act(&mut self.world, line),
        }
    }

    fn cluster(&mut self, line: &ScenarioLine) -> Result<(), String> {
        let mut words = line.words.iter().skip(1).peekable();
        while let Some(word) = words.next() {
            match word.as_str() {
                "durability" => {
                    self.settings.durability = operator::durability(words.next().map_or("", String::as_str))?;
                }
                "acks" => self.settings.acks = words.next().and_then(|w| w.parse().ok()).ok_or("acks N")?,
                "no_failover" => {
                    let name = words.next().ok_or("no_failover NAME")?;
                    self.tagged.insert(NodeId::new(name).map_err(|e| e.to_string())?);
                }
                "witness" => {
                    let name = words.next().ok_or("witness NAME")?;
                    let wal = words.next_if(|w| *w == "wal").is_some();
                    let kind = if wal { Kind::WalWitness } else { Kind::Witness };
                    self.add(&NodeId::new(name).map_err(|e| e.to_string())?, kind);
                }
                name => self.add(&NodeId::new(name).map_err(|e| e.to_string())?, Kind::Data),
            }
        }
        Ok(())
    }

    /// Adds a host. In a seeded scenario, it gets a random clock and disk latency.
    fn add(&mut self, name: &NodeId, kind: Kind) {
        let w = &mut self.world;
        let at = w.add(name, kind);
        if w.randomized {
            let drift_ppm = i64::try_from(w.rng.below(2001)).unwrap_or(0) - 1000;
            let origin = ms(w.rng.below(10_000_000));
            let wall_offset = i64::try_from(ms(w.rng.below(4000))).unwrap_or(0);
            w.hosts[at].clock = Clock { origin, drift_ppm, wall_offset };
            w.hosts[at].disk = Disk::ordinary();
            let now = w.hosts[at].clock.local(w.now);
            w.hosts[at].restart_agent(now);
            w.start_agent(at);
        }
    }

    fn weather(&mut self, line: &ScenarioLine) -> Result<(), String> {
        let number = |key: &str| line.after(key).and_then(|w| w.parse().ok()).unwrap_or(0);
        self.world.network.weather = LinkConditions {
            delay: us(span(line.word(1))?),
            jitter: us(span(line.word(2))?),
            loss: number("loss"),
            twice: number("twice"),
            stray: number("stray"),
        };
        Ok(())
    }

    fn store(&mut self, line: &ScenarioLine) -> Result<(), String> {
        let number = |key: &str| line.after(key).and_then(|w| w.parse().ok()).unwrap_or(0);
        self.raft = line.words.iter().any(|w| w == "raft");
        let store = &mut self.world.store;
        (store.lost_replies, store.late_updates, store.slow_reload) =
            (number("lost"), number("late"), number("slow"));
        Ok(())
    }

    /// Switches to the real Raft store, if requested. The cluster must already exist.
    fn form_group(&mut self) {
        if self.raft {
            self.world.form_group();
        }
    }

    fn load(&mut self, line: &ScenarioLine) -> Result<(), String> {
        let count = line.word(1).parse().map_err(|_| "load CLIENTS PAUSE")?;
        self.world.start_load(count, us(span(line.word(2))?));
        Ok(())
    }

    fn arm(&mut self, line: &ScenarioLine) -> Result<(), String> {
        let (point, on) = (line.word(1).to_string(), line.word(2));
        let on = if on == "any" { None } else { Some(self.world.place(&line.node(2)?)?) };
        let line = ScenarioLine { number: line.number, words: line.words[3..].to_vec() };
        self.world.armed.push(ArmedFault { point, on, line, inject: fault::act });
        Ok(())
    }

    fn lead(&mut self, line: &ScenarioLine) -> Result<(), String> {
        let leader = line.node(1)?;
        let register = |n: &Host| {
            let tags = Tags { no_failover: self.tagged.contains(&n.name), ..Tags::default() };
            Registration { kind: n.kind, tags, ..Registration::default() }
        };
        let members: BTreeMap<NodeId, Registration> =
            self.world.hosts.iter().map(|n| (n.name.clone(), register(n))).collect();
        let (cluster, settings) = ("story".to_string(), self.settings.clone());
        fault::invalid_commands::before_the_claim(&mut self.world, &leader);
        let claim = Change::Claim {
            cluster,
            settings: Box::new(settings),
            members,
            store: 1,
            rds: None,
            adopts: None,
        };
        self.world.ask(&leader, claim).map_err(|e| e.to_string())?;
        fault::invalid_commands::before_joining(&mut self.world, &leader);
        let others: Vec<NodeId> = self.world.host_indexes.keys().filter(|n| **n != leader).cloned().collect();
        for node in others {
            operator::join(&mut self.world, &node)?;
        }
        fault::invalid_commands::before_opening(&mut self.world, &leader);
        let data = self.world.hosts.iter().filter(|n| n.kind.keeps_wal()).count() - 1;
        let expected = if self.settings.durability == Durability::Async { 0 } else { data };
        self.until(TIMEOUT, "the cluster to be healthy", |w| {
            let whole = w.truth.members.values().all(|m| m.state == MemberState::Voter);
            whole && w.open_leader().is_some() && rule_size(w) == Some(expected)
        })
    }

    fn write(&mut self, line: &ScenarioLine) -> Result<(), String> {
        let name = line.word(1).to_string();
        let named = line.after("on").map(NodeId::new).transpose().map_err(|e| e.to_string())?;
        let waits = named.is_none();
        let at = match named {
            Some(on) => self.world.place(&on)?,
            None => self.world.open_leader().ok_or("there is no primary")?.1,
        };
        let write = self.named(&name, at);
        if waits {
            return self.until(TIMEOUT, "the write to be acknowledged", |w| {
                w.writes[write as usize].outcome == WriteOutcome::Acked
            });
        }
        Ok(())
    }

    fn named(&mut self, name: &str, at: usize) -> u32 {
        let write = self.world.new_write();
        self.world.named.insert(name.to_string(), write);
        if !self.world.execute(at, write, usize::MAX) {
            self.world.writes[write as usize].outcome = WriteOutcome::Failed;
        }
        write
    }

    /// Sends a write to the primary, if there is one, without waiting for the result.
    fn try_write(&mut self, name: &str) {
        if let Some((_, at)) = self.world.open_leader() {
            self.named(name, at);
        }
    }

    fn until(&mut self, span: Duration, what: &str, done: impl Fn(&World) -> bool) -> Result<(), String> {
        let end = self.world.now + us(span);
        if self.world.run_until_true(end, done) { Ok(()) } else { Err(format!("waited {span:?} for {what}")) }
    }

    fn expect(&mut self, line: &ScenarioLine) -> Result<(), String> {
        let within = line.span("within")?.unwrap_or(Duration::ZERO);
        let held = line.span("for")?;
        let what = line.words[1..].join(" ");
        let check = condition(line)?;
        match held {
            None => self.until(within, &what, |w| check(w)),
            Some(held) => {
                let end = self.world.now + us(held);
                let fails = self.world.run_until_true(end, |w| !check(w));
                if fails { Err("the condition did not hold for the whole duration".into()) } else { Ok(()) }
            }
        }
    }

    /// Runs an outage for the allowed downtime, then requires writes to succeed.
    fn rehearse(&mut self, line: &ScenarioLine) -> Result<(), String> {
        if !outage::begin(&mut self.world, line)? {
            return Ok(());
        }
        self.world.run_for(line.span("within")?.ok_or("rehearse WHAT within SPAN")?);
        self.until(RECENT, "writes to be taken", |w| outage::has_recovered(w, line))
    }

    /// Stops the clients, lets pending work finish and runs the final invariant checks.
    fn end(&mut self) -> Result<(), String> {
        self.world.load = false;
        let term = self.world.truth.leadership.term;
        self.world.run_for(Duration::from_secs(3));
        self.world.check_invariants(&ObservedEvent::Ended);
        if self.world.violation.is_none() && self.world.truth.leadership.term != term {
            return Err(format!("term {} ended without a fault", term));
        }
        Ok(())
    }
}

/// Whether the primary's agent reports its server as writable. If it did not, commands that wait for a
/// writable primary would hang.
fn reports_writable(w: &World) -> bool {
    let leading = w.open_leader().and_then(|(_, at)| w.hosts[at].agent.controller.leading());
    leading.is_some_and(|l| l.writable)
}

/// Whether every standby is a voter that streams and replays.
fn is_replicating(w: &World) -> bool {
    w.hosts.iter().filter(|h| h.kind == Kind::Data && !w.truth.is_led_by(&h.name)).all(|h| {
        let state = w.truth.members.get(&h.name).map_or(&MemberState::Removed, |m| &m.state);
        let replays = h.server.receiver.is_some() && !h.server.replay_paused;
        *state == MemberState::Removed || (*state == MemberState::Voter && replays)
    })
}

/// Whether no cutover is running, and every member that stores WAL is a voter with the primary's database.
fn is_whole(w: &World) -> bool {
    let Some((_, at)) = w.open_leader().filter(|_| w.truth.cutover_operation().is_none()) else {
        return false;
    };
    let primary = &w.hosts[at].server;
    is_replicating(w)
        && w.hosts.iter().filter(|h| h.kind.keeps_wal()).all(|h| {
            match w.truth.members.get(&h.name).map(|m| &m.state) {
                None | Some(MemberState::Removed) => true,
                Some(MemberState::Voter) => {
                    h.server.sysid == primary.sysid && h.server.wal.is_prefix_of(&primary.wal)
                }
                Some(_) => false,
            }
        })
}

fn primary_holds(w: &World, name: &str) -> Option<bool> {
    Some(w.hosts[w.open_leader()?.1].server.wal.holds(*w.named.get(name)?))
}

fn rule_size(w: &World) -> Option<usize> {
    let stable = w.truth.rules.len() == 1 && w.truth.leadership.phase == Phase::Open;
    w.truth.newest_rule().filter(|_| stable).map(|r| r.rule.standbys().len())
}

fn outcome(w: &World, name: &str) -> Option<WriteOutcome> {
    w.named.get(name).map(|x| w.writes[*x as usize].outcome)
}

type ExpectationCheck = Box<dyn Fn(&World) -> bool>;

/// Parses an `expect` line into a predicate.
fn condition(line: &ScenarioLine) -> Result<ExpectationCheck, String> {
    let word = line.word(2).to_string();
    if let Some(check) = crate::fault::front::condition(line) {
        return Ok(check);
    }
    Ok(match line.word(1) {
        "term" | "leader" => leads(line)?,
        "no" => Box::new(|w| w.open_leader().is_none()),
        "durable" => Box::new(move |w| primary_holds(w, &word) == Some(true)),
        "discarded" => Box::new(move |w| primary_holds(w, &word) == Some(false)),
        "acked" => Box::new(move |w| outcome(w, &word) == Some(WriteOutcome::Acked)),
        "unacked" => Box::new(move |w| outcome(w, &word).is_some_and(|f| f != WriteOutcome::Acked)),
        "serving" => Box::new(|w| w.is_serving() && reports_writable(w)),
        "rule" => rule_is(line),
        "voter" => {
            let node = line.node(2)?;
            Box::new(move |w| w.truth.members.get(&node).is_some_and(|m| m.state == MemberState::Voter))
        }
        "upstream" => {
            let (down, up) = (line.node(2)?, line.node(3)?);
            Box::new(move |w| {
                let from = w.host_indexes.get(&down).and_then(|at| w.upstream(*at));
                from.is_some_and(|at| w.hosts[at].name == up)
            })
        }
        "replicating" => Box::new(is_replicating),
        "whole" => Box::new(is_whole),
        "epochs" => Box::new(move |w| word.parse() == Ok(w.truth.epochs.len())),
        "replay-paused" => {
            Box::new(move |w| w.hosts.iter().any(|h| h.name.as_str() == word && h.server.replay_paused))
        }
        "gone" => {
            let node = line.node(2)?;
            Box::new(move |w| w.truth.members.get(&node).is_none_or(|m| m.state == MemberState::Removed))
        }
        "refused" => {
            Box::new(move |w| w.refused.as_ref().is_some_and(|(c, why)| *c == word || why.contains(&word)))
        }
        "waiting" => Box::new(move |w| {
            let awake = w.hosts.iter().filter(|host| host.is_awake());
            awake
                .filter_map(|host| host.agent.controller.waiting())
                .any(|why| why.to_string().contains(&word))
        }),
        "no-switchover" => Box::new(|w| w.truth.leadership.target.is_none()),
        "restarted" => Box::new(|w| w.truth.next_restart().is_none()),
        "accepted" => Box::new(|w| w.refused.is_none()),
        "said" => Box::new(move |w| w.said.contains(&word)),
        "history" => {
            Box::new(move |w| w.truth.history.iter().any(|e| history_key(&e.reason).contains(&word)))
        }
        other => return Err(format!("unknown expectation '{other}'")),
    })
}

fn leads(line: &ScenarioLine) -> Result<ExpectationCheck, String> {
    let term: Option<u64> =
        line.after("term").map(|t| t.parse().map_err(|_| "a term is a number")).transpose()?;
    let names: Vec<String> =
        line.after("leader").unwrap_or("").split('|').filter(|s| !s.is_empty()).map(Into::into).collect();
    Ok(Box::new(move |w| {
        let led = w.open_leader();
        let named = names.is_empty()
            || led.is_some_and(|(_, at)| names.iter().any(|x| x == w.hosts[at].name.as_str()));
        let termed = term.is_none_or(|t| {
            if names.is_empty() {
                w.truth.leadership.term.0 == t
            } else {
                led.as_ref().is_some_and(|(x, _)| x.0 == t)
            }
        });
        named && termed
    }))
}

fn rule_is(line: &ScenarioLine) -> ExpectationCheck {
    let rest = line.words.iter().skip(2).take_while(|w| *w != "within" && *w != "for");
    let wanted: BTreeSet<String> = rest.filter(|w| *w != "nobody").cloned().collect();
    Box::new(move |w| {
        let names = |r: &cluster::ActiveRule| {
            r.rule.standbys().iter().map(|m| m.node.to_string()).collect::<BTreeSet<_>>()
        };
        let others = |r: &cluster::ActiveRule| {
            let data =
                w.truth.members.iter().filter(|(_, m)| m.kind.keeps_wal() && m.state != MemberState::Removed);
            data.map(|(n, _)| n.to_string()).filter(|n| *n != r.leader.node.as_str()).collect::<BTreeSet<_>>()
        };
        let everybody = wanted.contains("all");
        let holds = |r: &cluster::ActiveRule| names(r) == if everybody { others(r) } else { wanted.clone() };
        w.truth.rules.len() == 1 && w.truth.newest_rule().is_some_and(holds)
    })
}

/// The text that `expect history` searches. It is built from the entry's fields, so that scenarios do not
/// depend on how `tanist history` words them.
fn history_key(reason: &Reason) -> String {
    match reason {
        Reason::Elected { leader, planned: false, .. } => format!("{leader} elected"),
        Reason::RuleBegan { from, to, agreed_by } => format!("from {from} to {to}, agreed by {agreed_by:?}"),
        Reason::MemberJoined(m) => format!("{} joined as incarnation {}", m.node, m.incarnation),
        Reason::MemberStateChanged { member, state, .. } => format!("{} is now {state}", member.node),
        Reason::MemberRemoved(node) => format!("{node} removed"),
        Reason::Maintenance { node, on: true } => format!("maintenance of {node} began"),
        Reason::Restarted(node) => format!("{node} restarted"),
        Reason::RestartCancelled { nodes, why: Some(why) } => format!("restart of {nodes:?} failed: {why}"),
        Reason::SwitchoverCancelled(why) => format!("switchover canceled: {why}"),
        other => format!("{other:?}"),
    }
}
