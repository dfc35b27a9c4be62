//! Kills the server at every message and byte, and checks the client's replies against the database's
//! contents.

use route::session::ConnectionLoss;
use route::{SendPlans, SessionOptions, StatementCache};

use crate::messages::{MessageBuilder, messages, readable};
use crate::pool::{new_backend, new_session};
use crate::world::{ScriptStep, ServerCrash, World, run_script};

pub fn step(builder: MessageBuilder, rows: &[u64], block: bool) -> ScriptStep {
    ScriptStep { bytes: builder.0, rows: rows.into(), block }
}

pub fn query(text: &str) -> MessageBuilder {
    MessageBuilder::default().query(text)
}

pub fn run(text: &str) -> MessageBuilder {
    MessageBuilder::default().run(text).sync()
}

fn simple() -> Vec<ScriptStep> {
    vec![
        step(query("SELECT 1"), &[], false),
        step(query("INSERT INTO t VALUES (1)"), &[1], false),
        step(query("BEGIN"), &[], true),
        step(query("INSERT INTO t VALUES (2)"), &[], true),
        step(query("SELECT 1"), &[], true),
        step(query("INSERT INTO t VALUES (3)"), &[], true),
        step(query("COMMIT"), &[2, 3], true),
        step(query("INSERT INTO t VALUES (4)"), &[4], false),
        step(query("BEGIN"), &[], true),
        step(query("INSERT INTO t VALUES (5)"), &[], true),
        step(query("ROLLBACK"), &[], true),
        step(query("SELECT 2"), &[], false),
    ]
}

fn extended() -> Vec<ScriptStep> {
    vec![
        step(run("INSERT INTO t VALUES (1)"), &[1], false),
        step(run("BEGIN"), &[], true),
        step(
            MessageBuilder::default()
                .parse("a", "INSERT INTO t VALUES (2)")
                .bind("", "a")
                .execute("", 0)
                .sync(),
            &[],
            true,
        ),
        step(run("COMMIT"), &[2], true),
        step(
            MessageBuilder::default().parse("b", "SELECT 1").bind("", "b").execute("", 0).sync(),
            &[],
            false,
        ),
        step(MessageBuilder::default().run("BEGIN").run("INSERT INTO t VALUES (3)").sync(), &[], true),
        step(run("COMMIT"), &[3], true),
        step(MessageBuilder::default().bind("", "b").execute("", 0).sync(), &[], false),
        step(
            MessageBuilder::default().run("INSERT INTO t VALUES (4)").run("INSERT INTO t VALUES (5)").sync(),
            &[4, 5],
            false,
        ),
    ]
}

/// Statements that are closed and prepared again within a request that may be retried.
fn names() -> Vec<ScriptStep> {
    let close = |name| MessageBuilder::default().of_statement(wire::front::CLOSE, name);
    let insert = |builder: MessageBuilder, row| {
        builder.parse("a", &format!("INSERT INTO t VALUES ({row})")).bind("", "a").execute("", 0).sync()
    };
    vec![
        step(insert(MessageBuilder::default(), 1), &[1], false),
        step(insert(close("a"), 2), &[2], false),
        step(close("a").sync(), &[], false),
        step(insert(MessageBuilder::default(), 4), &[4], false),
    ]
}

fn edge_cases() -> Vec<ScriptStep> {
    vec![
        step(query("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)"), &[1, 2], false),
        step(query("BEGIN; INSERT INTO t VALUES (3)"), &[], true),
        step(query("COMMIT; SELECT 1"), &[3], true),
        step(query("COPY t FROM stdin").copy_data("4").bare(wire::front::COPY_DONE), &[4], false),
        step(query("BEGIN"), &[], true),
        step(run("INSERT INTO t VALUES (5)"), &[], true),
        step(run("COMMIT"), &[5], true),
        step(query("INSERT INTO t VALUES (666)"), &[666], false),
        step(query("INSERT INTO t VALUES (6)"), &[6], false),
    ]
}

/// Runs and verifies a script. Returns false if the script ended before the crash.
fn scenario(steps: &[ScriptStep], options: SessionOptions, crash: ServerCrash) -> bool {
    reported_outcome(steps, options, crash).0
}

/// Like `scenario`, but also returns the bytes that the client received.
fn reported_outcome(steps: &[ScriptStep], options: SessionOptions, crash: ServerCrash) -> (bool, Vec<u8>) {
    let world = run_script(steps, options, crash);
    verify(steps, options, crash, &world);
    (world.crash.is_none(), world.received)
}

fn verify(steps: &[ScriptStep], options: SessionOptions, crash: ServerCrash, world: &World) {
    let received = messages(&world.received);
    let tell = || {
        format!("{options:?} {crash:?}\n{:#?}\n{:?}", readable(&world.received), world.shared.borrow().rows)
    };
    let answers: Vec<&[(char, Vec<u8>)]> = received.split_inclusive(|(tag, _)| *tag == 'Z').collect();
    let whole = answers.iter().filter(|a| a.last().is_some_and(|(tag, _)| *tag == 'Z')).count();
    if !world.is_disconnected {
        assert_eq!(whole, steps.len(), "one ReadyForQuery for each request: {}", tell());
        assert_eq!(answers.len(), whole, "nothing after the last: {}", tell());
    }
    let rows = &world.shared.borrow().rows;
    for (row, times) in rows {
        assert!(*times == 1, "row {row} was written {times} times: {}", tell());
    }
    let (mut failed, mut before) = (false, None);
    for (step, answer) in steps.iter().zip(&answers).take(whole) {
        let errors: Vec<String> = answer
            .iter()
            .filter(|(tag, _)| *tag == 'E')
            .map(|(_, body)| {
                String::from_utf8_lossy(wire::back::field(body, b'C').unwrap_or_default()).into_owned()
            })
            .collect();
        assert!(errors.len() <= 1, "one error for a request: {}", tell());
        let rolled_back = answer.iter().any(|(tag, body)| *tag == 'C' && body.starts_with(b"ROLLBACK"));
        let state = answer.last().map(|(_, body)| body[0]);
        let code = errors.first().map(String::as_str);
        for row in &step.rows {
            let there = rows.contains_key(row);
            match code {
                None if rolled_back => assert!(!there, "row {row} is there after ROLLBACK: {}", tell()),
                // The client was told that its BEGIN had failed.
                None if step.block && before != Some(b'T') => {}
                None => assert!(there, "row {row} is not there: {}", tell()),
                Some("08007") => {}
                Some(_) => assert!(!there, "row {row} is there after an error: {}", tell()),
            }
        }
        assert!(code != Some("42P05"), "unexpected duplicate statement name: {}", tell());
        let last = step.block && !step.rows.is_empty();
        if code == Some("08007")
            && options.settle_commits
            && last
            && crash.loss == ConnectionLoss::Ended
            && !crash.pipelined
        {
            let plain = step.rows != [3] || steps.len() != 9 || steps[1].rows == [3];
            assert!(
                crash.outcome_unknown || crash.interrupts_sync_wait || !plain || world.received.is_empty(),
                "the outcome should be known: {}",
                tell()
            );
        }
        let begins = step.block && step.rows.is_empty();
        if failed && begins && code.is_none() && !rolled_back {
            assert!(state != Some(b'T'), "a failed transaction went on: {}", tell());
        }
        failed = state == Some(b'E');
        before = state;
    }
}

fn every_crash(steps: &[ScriptStep], options: SessionOptions, interrupts_sync_wait: bool) {
    for (pipelined, outcome_unknown) in [(false, false), (true, false), (false, true)] {
        for processed in 0..200 {
            let crash = ServerCrash {
                processed,
                pipelined,
                outcome_unknown,
                interrupts_sync_wait,
                ..ServerCrash::ended()
            };
            let lived = !scenario(steps, options, crash);
            scenario(steps, options, ServerCrash { silently: true, ..crash });
            scenario(steps, options, ServerCrash { sends_fatal: true, ..crash });
            scenario(steps, options, ServerCrash { promoted: true, ..crash });
            if lived {
                break;
            }
        }
    }
}

#[test]
fn pipelined_reads_are_retried() {
    let describe = |name| {
        MessageBuilder::default().parse(name, "SELECT 1").of_statement(wire::front::DESCRIBE, name).sync()
    };
    let close = |name| MessageBuilder::default().of_statement(wire::front::CLOSE, name).sync();
    let reads = |says: Vec<MessageBuilder>| {
        says.into_iter().map(|builder| step(builder, &[], false)).collect::<Vec<_>>()
    };
    let scripts = [
        reads(vec![query("SELECT 1"), query("SELECT 2"), query("SELECT 3"), query("SELECT 4")]),
        // As rust-postgres does: it closes the last statement when it prepares the next.
        reads(vec![describe("a"), run("SELECT 1"), close("a"), describe("a"), close("a"), describe("b")]),
        // A simple query destroys the unnamed statement, which a retry of the earlier request still needs.
        reads(vec![
            MessageBuilder::default().parse("", "SELECT 1").sync(),
            MessageBuilder::default().bind("", "").execute("", 0).sync(),
            query("SELECT 2"),
            MessageBuilder::default().parse("", "SELECT 3").sync(),
        ]),
    ];
    for (options, steps) in
        all_options().flat_map(|options| scripts.iter().map(move |steps| (options, steps)))
    {
        for n in 0..8 {
            let (pipelined, loss) =
                (n & 1 != 0, if n & 2 != 0 { ConnectionLoss::Silent } else { ConnectionLoss::Ended });
            for processed in 0..40 {
                let sends_fatal = n & 4 != 0;
                let crash = ServerCrash {
                    processed,
                    silently: n & 2 != 0,
                    loss,
                    pipelined,
                    sends_fatal,
                    ..ServerCrash::ended()
                };
                let (died, bytes) = reported_outcome(steps, options, crash);
                let received = messages(&bytes);
                let answers = received.split(|(tag, _)| *tag == 'Z');
                let broken = answers.filter(|a| a.iter().any(|(tag, _)| *tag == 'E')).collect::<Vec<_>>();
                // A request may fail only if part of the server's reply was forwarded. A local CloseComplete
                // must not be the cause.
                let part = |a: &[(char, Vec<u8>)]| a.len() > 1 && a.iter().all(|(tag, _)| *tag != '3');
                let good = broken.len() <= 1 && broken.into_iter().all(part);
                assert!(good, "{options:?} {crash:?}\n{:#?}", readable(&bytes));
                if !died {
                    break;
                }
            }
        }
    }
}

fn every_byte(steps: &[ScriptStep], options: SessionOptions) {
    for (pipelined, silently) in [(false, false), (false, true), (true, false), (true, true)] {
        for processed in 0..48 {
            let crash = ServerCrash {
                processed,
                silently,
                arrives: 0,
                loss: ConnectionLoss::Silent,
                pipelined,
                ..ServerCrash::ended()
            };
            // The start varies with `processed`, so that the runs together cover every byte offset.
            for arrives in (processed % 17..900).step_by(17) {
                scenario(steps, options, ServerCrash { arrives, ..crash });
                if arrives > 40 * processed {
                    break;
                }
            }
        }
    }
}

pub fn all_options() -> impl Iterator<Item = SessionOptions> {
    (0..4).map(|n| SessionOptions {
        survives_failover: true,
        settle_commits: n & 1 != 0,
        settle_autocommit: n & 2 != 0,
        ..SessionOptions::default()
    })
}

#[test]
fn replies_are_correct_after_a_crash_at_any_message() {
    for options in all_options() {
        for steps in [simple(), extended(), names(), edge_cases()] {
            every_crash(&steps, options, false);
        }
    }
}

#[test]
fn replies_are_correct_after_a_crash_with_unreplicated_commits() {
    for options in all_options() {
        for steps in [simple(), extended(), names(), edge_cases()] {
            every_crash(&steps, options, true);
        }
    }
}

#[test]
fn replies_are_correct_after_a_partition_at_any_byte() {
    for options in all_options().filter(|options| options.settle_commits) {
        for steps in [simple(), extended(), names(), edge_cases()] {
            every_byte(&steps, options);
        }
    }
}

#[test]
fn a_request_completes_without_input_unless_it_is_the_one_that_is_incomplete() {
    let long = format!("SELECT '{}'", "x".repeat(2_000_000));
    let mut bind = Vec::new();
    wire::put::message(&mut bind, b'B', |to| to.extend_from_slice(&[0; 100_000]));
    let after = |first: MessageBuilder| [first.0, bind.clone()].concat();
    for (name, bytes, completes) in [
        ("a query", query(&long).0, false),
        ("a Bind", after(MessageBuilder::default().parse("", "SELECT 1")), false),
        ("a Bind after a whole batch", after(run("SELECT 1").parse("", "SELECT 2")), true),
    ] {
        let (mut session, mut backend) = (new_session(SessionOptions::default()), new_backend());
        let (mut statements, mut out) = (StatementCache::new(0, 1), SendPlans::default());
        let mut rest = &bytes[..bytes.len() - 1];
        for _ in 0..10 {
            out.clear();
            rest = &rest[session.front(&mut statements, Some(&mut backend), rest, &mut out).bytes..];
        }
        assert!(session.is_mid_request(), "{name}");
        assert_eq!(session.completes_without_input(), completes, "{name}");
    }
}
