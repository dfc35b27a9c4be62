//! Scenario commands for proxies and applications.
//!
//! ```text
//! proxy p1 [on w] [settle none|commits] [strict]  add a proxy; by default it resolves all in-doubt commits
//! apps 4 40ms                              start 4 applications that pause up to 40 ms between operations
//! readers                                  start clients of the read port; at a strict proxy, some with fresh reads
//! via p1 x1 single                         run operation x1: single, prepared, block, at-once, undone or read
//! cancel-app x1                            send a cancel request for x1
//! cancel-waits leader                      pg_cancel_backend for every waiting proxied commit
//! cut-proxy p1 n1 [for 2s]                 drop the packets between a proxy and a server
//! deafen-proxy p1 [for 2s]                 disconnect a proxy from all agents
//! when front-commit any kill it postmaster injection points: front-insert, front-commit, front-answer
//! expect told x1 done within 5s | expect told x1 40001 within 5s | expect untold x1 for 2s
//! expect once x1 | expect never x1         how often x1 is committed on the primary
//! expect reached "text" | unreached "text" whether this coverage mark was reached
//! expect leased p1 within 1s               the proxy holds a read lease; unleased is the opposite
//! expect fronted within 60s                every application has completed a write since the last calm
//! ```

use cluster::NodeId;
use route::SessionOptions;

use crate::base::clock::{Micros, us};
use crate::base::network::HostIndex;
use crate::base::syntax::ScenarioLine;
use crate::base::wal::Record;
use crate::state::event::{FaultEnd, SimEvent};
use crate::state::front::app::App;
use crate::state::front::op::{OpKind, OpResult};
use crate::world::World;

/// The pool size of each proxy. It is small, so that applications have to share connections.
const SIZE: usize = 3;

/// Runs a line, or returns `None` if it is not a proxy command.
pub fn act(world: &mut World, line: &ScenarioLine) -> Option<Result<(), String>> {
    Some(match line.word(0) {
        "proxy" => proxy(world, line),
        "apps" => apps(world, line),
        "readers" => {
            world.start_readers();
            Ok(())
        }
        "via" => via(world, line),
        "cancel-app" => named(world, line.word(1)).map(|op| {
            let app = world.front.ops[op].app;
            let number = world.front.apps[app].number();
            world.app_cancels(app, number);
        }),
        "cancel-waits" => server(world, line, 1).map(|at| world.cancel_waits(at)),
        "cut-proxy" => cut(world, line),
        "deafen-proxy" => deafen(world, line),
        _ => return None,
    })
}

fn proxy(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let home = line.after("on").map(NodeId::new).transpose().map_err(|e| e.to_string())?;
    let home = home.map(|home| world.place(&home)).transpose()?;
    let settles = line.after("settle").unwrap_or("all");
    let rules = SessionOptions {
        survives_failover: true,
        settle_commits: settles != "none",
        settle_autocommit: settles == "all",
        ..SessionOptions::default()
    };
    world.add_proxy(line.word(1), home, rules, SIZE);
    if line.words.iter().any(|w| w == "strict") {
        world.make_strict(world.front.proxies.len() - 1);
    }
    Ok(())
}

fn apps(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let count = line.word(1).parse().map_err(|_| "apps COUNT PAUSE")?;
    let pause = us(crate::base::syntax::span(line.word(2))?);
    if !world.front.has_proxies() {
        return Err("there is no proxy".into());
    }
    world.start_apps(count, pause);
    Ok(())
}

fn via(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let proxy = proxy_at(world, line.word(1))?;
    let kind = match line.word(3) {
        "single" => OpKind::Single,
        "prepared" => OpKind::Prepared,
        "block" => OpKind::Block,
        "at-once" => OpKind::Pipeline,
        "undone" => OpKind::Rollback,
        "read" => OpKind::Read,
        other => return Err(format!("unknown operation '{other}'")),
    };
    let app = world.add_app(proxy, None);
    let op = world.app_begins(app, kind);
    world.front.named.insert(line.word(2).to_string(), op);
    Ok(())
}

fn cut(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let (proxy, at) = (proxy_at(world, line.word(1))?, server(world, line, 2)?);
    *world.front.proxies[proxy].cut.entry(at).or_default() += 1;
    last(world, line.span("for")?.map(us), FaultEnd::ProxyLink(proxy, at));
    Ok(())
}

fn deafen(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let proxy = proxy_at(world, line.word(1))?;
    world.front.proxies[proxy].deaf = true;
    last(world, line.span("for")?.map(us), FaultEnd::ProxyReconnects(proxy));
    Ok(())
}

fn last(world: &mut World, span: Option<Micros>, over: FaultEnd) {
    if let Some(span) = span {
        world.after(span, SimEvent::FaultEnd(world.calms, Box::new(over)));
    }
}

fn proxy_at(world: &World, name: &str) -> Result<usize, String> {
    world.front.proxies.iter().position(|p| p.name == name).ok_or(format!("there is no proxy {name}"))
}

fn server(world: &World, line: &ScenarioLine, i: usize) -> Result<HostIndex, String> {
    let leader =
        world.truth.leadership.leader.as_ref().filter(|_| line.word(i) == crate::actor::operator::LEADER);
    match leader {
        Some(leader) => world.place(&leader.node),
        None => world.place(&line.node(i)?),
    }
}

fn named(world: &World, name: &str) -> Result<usize, String> {
    world.front.named.get(name).copied().ok_or(format!("there is no operation {name}"))
}

type FrontCheck = Box<dyn Fn(&World) -> bool>;

/// Parses an `expect` line, or returns `None` if it does not concern proxies.
#[must_use]
pub fn condition(line: &ScenarioLine) -> Option<FrontCheck> {
    let (name, what) = (line.word(2).to_string(), line.word(3).to_string());
    Some(match line.word(1) {
        "told" => Box::new(move |w| {
            let told = named(w, &name).ok().and_then(|op| w.front.ops[op].told.clone());
            match told.map(|(told, _)| told) {
                Some(OpResult::Done) => what == "done",
                Some(OpResult::Failed(code)) => code == what,
                Some(OpResult::Closed) => what == "closed",
                Some(OpResult::Lost) => what == "lost",
                None => false,
            }
        }),
        "untold" => Box::new(move |w| named(w, &name).is_ok_and(|op| w.front.ops[op].told.is_none())),
        "once" => Box::new(move |w| commit_count(w, &name) == Some(1)),
        "never" => Box::new(move |w| commit_count(w, &name) == Some(0)),
        "reached" => {
            let mark = line.words.iter().skip(2).take_while(|w| *w != "within").cloned().collect::<Vec<_>>();
            let mark = mark.join(" ");
            Box::new(move |w| w.marks.contains(&mark))
        }
        "unreached" => Box::new(move |w| !w.marks.contains(&name)),
        "leased" => Box::new(move |w| proxy_at(w, &name).is_ok_and(|p| w.leased(p).is_some())),
        "unleased" => Box::new(move |w| proxy_at(w, &name).is_ok_and(|p| w.leased(p).is_none())),
        "fronted" => Box::new(|w| {
            let served = |a: &App| a.pause().is_none() || a.done_at > w.front.calmed_at;
            w.front.apps.iter().all(served)
        }),
        _ => return None,
    })
}

fn commit_count(world: &World, name: &str) -> Option<usize> {
    let op = named(world, name).ok()?;
    let (_, at) = world.open_leader()?;
    let wal = &world.hosts[at].server.wal;
    let runs = &world.front.ops[op].runs;
    Some(wal.records.iter().filter_map(Record::commits).filter(|w| runs.contains(w)).count())
}
