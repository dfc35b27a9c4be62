//! Requests that were sent together, whatever they are: a client that was told of no error has what a server of its
//! own would have said and done, and nothing is done twice.

use proptest::prelude::*;
use route::SessionOptions;
use route::session::ConnectionLoss;
use wire::front;

use crate::loss::{all_rules, query, run, step};
use crate::messages::{MessageBuilder, messages, readable};
use crate::pool::SeededRng;
use crate::server::{FakeServer, SharedDatabase};
use crate::world::{ScriptStep, ServerCrash, lives};

/// Ways in which a server goes, at any message.
fn crashes(worked: usize) -> impl Iterator<Item = ServerCrash> {
    (0..32).map(move |n: u32| {
        let on = |bit: u32| n & bit != 0;
        let loss = if on(1) { ConnectionLoss::Silent } else { ConnectionLoss::Ended };
        let (silently, words, promoted) = (on(2), on(4) && !on(2), on(8));
        ServerCrash { worked, loss, silently, words, promoted, pipelined: on(16), ..ServerCrash::ended() }
    })
}

/// All ways in which a server goes within so many messages, by all rules.
fn all_crashes(messages: usize) -> impl Iterator<Item = (SessionOptions, ServerCrash)> {
    all_rules().flat_map(move |rules| (0..messages).flat_map(crashes).map(move |death| (rules, death)))
}

/// Answers, one for each request, without the state that they end with.
fn answers(heard: &[u8]) -> Vec<Vec<String>> {
    let mut all = readable(heard);
    // That a server is a standby, or not.
    all.retain(|one| !one.starts_with("S "));
    let split = all.split_inclusive(|one| one.starts_with("Z "));
    split.map(|answer| answer[..answer.len() - 1].to_vec()).collect()
}

/// What a server of its own says to each step; what it has written then is in the database.
fn directly(steps: &[ScriptStep], shared: &SharedDatabase) -> Vec<Vec<String>> {
    let mut server = FakeServer::new(shared);
    steps.iter().for_each(|step| server.take(&step.bytes));
    answers(&server.output)
}

fn has_failed(answer: &[String]) -> bool {
    answer.iter().any(|one| one.starts_with("E "))
}

fn check(steps: &[ScriptStep], rules: SessionOptions, death: ServerCrash) -> Result<bool, String> {
    let alone = SharedDatabase::default();
    let direct = directly(steps, &alone);
    let world = lives(steps, rules, death);
    let heard = answers(&world.heard);
    let rows = world.shared.borrow().rows.clone();
    let tell = |why: &str| {
        let said = steps.iter().map(|step| {
            let said = messages(&step.bytes).into_iter();
            let said = said
                .map(|(tag, body)| format!("{tag} {}", String::from_utf8_lossy(&body).replace('\0', ".")));
            said.collect::<Vec<_>>().join(" | ")
        });
        let said: Vec<String> = said.collect();
        Err(format!(
            "{why}: {rules:?} {death:?}\nsaid {said:#?}\nheard {heard:?}\ndirect {direct:?}\nrows {rows:?}"
        ))
    };
    if world.over {
        return Ok(world.death.is_none());
    }
    if heard.len() != steps.len() {
        return tell("one ReadyForQuery for each request");
    }
    if heard == direct {
        let same = rows == alone.borrow().rows;
        return if same { Ok(world.death.is_none()) } else { tell("other rows than alone") };
    }
    let mut before = true;
    for (i, ((step, answer), alone)) in steps.iter().zip(&heard).zip(&direct).enumerate() {
        let failed = has_failed(answer);
        if before && !failed && answer != alone {
            return tell("another answer than alone");
        }
        before &= answer == alone;
        let unknown = answer.iter().any(|one| one.starts_with("E 08007"));
        for row in &step.rows {
            let there = rows.get(row).copied().unwrap_or_default();
            let last = steps.iter().rposition(|step| step.rows.contains(row)) == Some(i);
            let rolled_back = answer.iter().any(|one| one == "C ROLLBACK");
            let lacks = !failed && there == 0 && (!step.block || last) && !rolled_back;
            let has = failed && !unknown && there > 0 && (!step.block || last || death.pipelined);
            if there > 1 || lacks || has {
                return tell(&format!("row {row} is there {there} times"));
            }
        }
    }
    Ok(world.death.is_none())
}

fn every_way(steps: &[ScriptStep]) {
    for rules in all_rules() {
        for worked in 0..60 {
            let died =
                crashes(worked).map(|death| check(steps, rules, death).unwrap_or_else(|why| panic!("{why}")));
            if !died.fold(false, |any, died| any | died) {
                break;
            }
        }
    }
}

/// One request that leaves no block open. What is in `rows` is written by it and by no other.
fn any_step(dice: &mut SeededRng, row: u64) -> ScriptStep {
    let insert = format!("INSERT INTO t VALUES ({row})");
    let name = |dice: &mut SeededRng| ["a", "b", "c"][dice.below(3)];
    let text = |dice: &mut SeededRng| match dice.below(6) {
        0..3 => format!("SELECT {row}"),
        3 => "FAIL".to_string(),
        4 => "SYNTAX".to_string(),
        _ => format!("INSERT INTO t VALUES ({})", row + 5000),
    };
    let mut rows = vec![];
    let mut say = MessageBuilder::default();
    match dice.below(12) {
        0..2 => say = say.query(&format!("SELECT {row}")),
        2 => {
            rows.push(row);
            say = say.query(&insert);
        }
        3 => {
            rows.push(row);
            say = say.query(&format!("SELECT 1; {insert}"));
        }
        4 => {
            rows.push(row);
            say = say.query(&format!("BEGIN; {insert}; COMMIT"));
        }
        5 => {
            rows.push(row);
            say = say.run("BEGIN").run(&insert).run("COMMIT").sync();
        }
        6 => {
            rows.push(row);
            let one = format!("INSERT INTO t VALUES ({})", row + 1);
            rows.push(row + 1);
            say = say.run(&insert).run(&one).sync();
        }
        _ => {
            for _ in 0..=dice.below(3) {
                let n = ["", name(dice)][dice.below(2)];
                say = match dice.below(9) {
                    0 | 1 => say.parse(n, &text(dice)).bind("", n).execute("", 0),
                    2 => say.parse(n, &text(dice)),
                    // What is unnamed may be the row of another request.
                    3 => say.bind("", name(dice)).execute("", 0),
                    4 => say.parse(n, &text(dice)).of_statement(front::DESCRIBE, n),
                    5 => say.of_statement(front::CLOSE, n).parse(n, &text(dice)),
                    6 => say.of_statement(front::CLOSE, n),
                    7 => say.bare(front::FLUSH),
                    _ => say.run(&format!("DEALLOCATE {}", name(dice))),
                };
            }
            say = say.sync();
        }
    }
    step(say, &rows, false)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, failure_persistence: None, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn any_requests_at_once(seed in 0_u64..u64::MAX, count in 1_u64..7) {
        let dice = &mut SeededRng::new(seed);
        let steps: Vec<ScriptStep> = (0..count).map(|i| any_step(dice, 10 * i + 10)).collect();
        let rules = all_rules().nth(dice.below(4)).unwrap_or_default();
        for worked in 0..60 {
            let mut any = false;
            for death in crashes(worked) {
                any |= check(&steps, rules, death).map_err(TestCaseError::fail)?;
            }
            if !any {
                break;
            }
        }
    }
}

/// A BEGIN that was bound and not executed begins nothing.
#[test]
fn a_begin_that_is_not_executed_begins_nothing() {
    let say =
        MessageBuilder::default().parse("", "BEGIN").bind("", "").run("INSERT INTO t VALUES (1)").sync();
    every_way(&[step(say, &[1], false), step(query("SELECT 1"), &[], false)]);
}

/// On a standby that was promoted, what does not look like a write may be one.
#[test]
fn what_wrote_on_a_promoted_standby_is_not_run_again() {
    let mut call = MessageBuilder::default();
    front::call(&mut call.0, 957);
    every_way(&[step(query("SELECT 1; INSERT INTO t VALUES (1)"), &[1], false)]);
    every_way(&[step(query("BEGIN; INSERT INTO t VALUES (1); COMMIT"), &[1], false)]);
    let rules = SessionOptions { rides: true, ..SessionOptions::default() };
    let death = ServerCrash { silently: true, promoted: true, ..ServerCrash::ended() };
    let world = lives(&[step(call, &[], false)], rules, death);
    assert!(answers(&world.heard)[0][0].starts_with("E 08007"), "a call of a function may have written");
}

/// It says that it was promoted before its first answer ends: what comes after is as on any other.
#[test]
fn a_block_on_a_promoted_standby_counts() {
    let steps = [
        step(query("BEGIN"), &[], true),
        step(query("INSERT INTO t VALUES (1)"), &[], true),
        step(query("COMMIT"), &[1], true),
    ];
    let rules = SessionOptions { rides: true, settle_commits: true, ..SessionOptions::default() };
    for (worked, arrives) in (2..5).flat_map(|worked| (60..180).map(move |arrives| (worked, arrives))) {
        let death = ServerCrash {
            worked,
            arrives,
            silently: true,
            loss: ConnectionLoss::Silent,
            promoted: true,
            ..ServerCrash::ended()
        };
        check(&steps, rules, death).unwrap_or_else(|why| panic!("{why}"));
    }
}

/// Who was told that its BEGIN was rolled back runs the transaction again.
#[test]
fn a_block_that_was_sent_whole_is_not_said_to_be_rolled_back_when_it_may_not_be() {
    every_way(&[
        step(query("BEGIN; INSERT INTO t VALUES (1)"), &[1], true),
        step(query("COMMIT"), &[1], true),
    ]);
    every_way(&[
        step(query("BEGIN"), &[1], true),
        step(query("INSERT INTO t VALUES (1)"), &[1], true),
        step(query("COMMIT"), &[1], true),
    ]);
}

/// A Parse that was refused, for its name is taken, says nothing of what the name stands for.
#[test]
fn a_name_that_was_taken_stands_for_what_it_did() {
    let insert = MessageBuilder::default().parse("a", "INSERT INTO t VALUES (1)").sync();
    let taken = MessageBuilder::default().parse("a", "SELECT 1").sync();
    let runs = MessageBuilder::default().bind("", "a").execute("", 0).sync();
    every_way(&[step(insert, &[], false), step(taken, &[], false), step(runs, &[1], false)]);
}

/// What was unnamed before a request that is run again is there again for it.
#[test]
fn the_unnamed_statement_of_before_is_run_again() {
    let parse = |text| MessageBuilder::default().parse("", text).sync();
    let both = MessageBuilder::default().bind("", "").execute("", 0).parse("", "SELECT 2").sync();
    every_way(&[
        step(parse("SELECT 1"), &[], false),
        step(both.clone(), &[], false),
        step(parse("SELECT 3"), &[], false),
    ]);
    every_way(&[
        step(parse("INSERT INTO t VALUES (1)"), &[], false),
        step(both, &[1], false),
        step(parse("SELECT 3"), &[], false),
    ]);
}

/// What stands beside a COMMIT in one batch has an answer of its own.
#[test]
fn what_stands_beside_a_commit_in_its_batch_has_its_own_answer() {
    let with = |say: MessageBuilder| {
        let [a, b] = [query("BEGIN"), query("INSERT INTO t VALUES (1)")];
        every_way(&[step(a, &[], true), step(b, &[], true), step(say, &[], true)]);
    };
    let insert = "INSERT INTO t VALUES (2)";
    with(MessageBuilder::default().run("COMMIT").run(insert).sync());
    with(MessageBuilder::default().run("SELECT 7").run("COMMIT").sync());
    with(MessageBuilder::default().run("COMMIT").run("SELECT 7").sync());
    with(MessageBuilder::default().run("ROLLBACK").run(insert).sync());
}

/// What a batch behind the first has taken away is there again when it is run again.
#[test]
fn a_name_that_was_deallocated_behind_a_request_is_there_again() {
    let steps = [
        step(MessageBuilder::default().parse("a", "SELECT 2").sync(), &[], false),
        step(MessageBuilder::default().run("SELECT 1").bare(front::FLUSH).sync(), &[], false),
        step(run("DEALLOCATE a"), &[], false),
    ];
    for (rules, death) in all_crashes(12) {
        let heard = answers(&lives(&steps, rules, death).heard);
        let lacks = heard.iter().flatten().any(|one| one.starts_with("E 26000"));
        assert!(!lacks, "{rules:?} {death:?} {heard:?}");
    }
}

/// What is deallocated behind a request that fails in the same batch stays, also where it was prepared there.
#[test]
fn a_name_that_was_to_be_deallocated_behind_a_failure_stays() {
    let anew = MessageBuilder::default().of_statement(front::CLOSE, "a").parse("a", "FAIL");
    every_way(&[
        step(MessageBuilder::default().parse("a", "SELECT 2").sync(), &[], false),
        step(anew.run("DEALLOCATE c").run("DEALLOCATE a").sync(), &[], false),
        step(MessageBuilder::default().bind("", "a").execute("", 0).sync(), &[], false),
    ]);
}

/// A query takes the unnamed statement away, also one that its server was lost with.
#[test]
fn the_unnamed_statement_does_not_come_back_behind_an_error() {
    let steps = [
        step(run("INSERT INTO t VALUES (1)"), &[], false),
        step(query("SELECT 2"), &[], false),
        step(query("SELECT 3; INSERT INTO t VALUES (4)"), &[4], false),
        step(MessageBuilder::default().bind("", "").execute("", 0).sync(), &[], false),
    ];
    for (rules, death) in all_crashes(16) {
        let world = lives(&steps, rules, death);
        let times = world.shared.borrow().rows.get(&1).copied().unwrap_or_default();
        assert!(times <= 1, "{rules:?} {death:?} {:?}", answers(&world.heard));
    }
}

/// What is ours to say is said when the client asks for it, also behind a request that is not over.
#[test]
fn flush_brings_what_is_ours_to_say() {
    let steps = [step(MessageBuilder::default().parse("a", "SELECT 1").sync(), &[], false)];
    let before = [MessageBuilder::default, || query("SELECT 2"), || run("SELECT 2")];
    for (rules, before) in all_rules().flat_map(|rules| before.map(|before| (rules, before()))) {
        let mut world = lives(&steps, rules, ServerCrash { worked: usize::MAX, ..ServerCrash::ended() });
        world.goes_on(&before.of_statement(front::CLOSE, "a").bare(front::FLUSH).0);
        let heard = readable(&world.heard);
        assert_eq!(heard.last().map(String::as_str), Some("3"), "{rules:?} {heard:?}");
    }
}

#[test]
fn a_request_is_run_again_once_and_each_later_one_has_its_own_try() {
    let requests = [query("SELECT 1"), run("SELECT 1"), run("INSERT INTO t VALUES (1)")];
    for rules in all_rules().filter(|rules| rules.rides) {
        for (index, MessageBuilder(request)) in requests.iter().enumerate() {
            if index == 2 && !rules.settle_autocommit {
                continue;
            }
            let mut world = lives(&[], rules, ServerCrash::ended());
            for round in 0..3 {
                world.kills_its_server(request, ConnectionLoss::Ended);
                assert!(answers(&world.heard).is_empty(), "{rules:?}: request {index} was not run again");
                let survives = round == 1;
                if !survives {
                    world.kills_its_server(&[], ConnectionLoss::Ended);
                }
                world.goes_on(&[]);
                let heard = answers(&std::mem::take(&mut world.heard));
                let [answer] = heard.as_slice() else { panic!("{rules:?}: {heard:?}") };
                assert_eq!(
                    answer.iter().any(|one| one.starts_with("E 40001")),
                    !survives,
                    "{rules:?}: {answer:?}"
                );
            }
        }
    }
}

#[test]
fn requests_that_were_sent_together_are_run_again_once() {
    let together = [query("SELECT 1").0, run("SELECT 2").0, query("SELECT 3").0].concat();
    for rules in all_rules().filter(|rules| rules.rides) {
        for loss in [ConnectionLoss::Ended, ConnectionLoss::Silent] {
            let mut world = lives(&[], rules, ServerCrash::ended());
            world.kills_its_server(&together, loss);
            assert!(answers(&world.heard).is_empty(), "{rules:?} {loss:?}");
            world.kills_its_server(&[], loss);
            world.goes_on(&[]);
            let failed: Vec<bool> = answers(&world.heard).iter().map(|answer| has_failed(answer)).collect();
            assert_eq!(failed, [true; 3], "{rules:?} {loss:?}");
        }
    }
}

/// A backend that is terminated sends the answers that it has buffered together with its error.
#[test]
fn a_read_is_run_again_when_answers_arrive_with_the_fatal_error() {
    let steps = [step(run("SELECT 1"), &[], false)];
    let direct = directly(&steps, &SharedDatabase::default());
    for rules in all_rules() {
        for worked in 0..4 {
            let world = lives(&steps, rules, ServerCrash { worked, words: true, ..ServerCrash::ended() });
            assert!(world.death.is_none(), "the server outlived {worked} messages");
            assert_eq!(answers(&world.heard), direct, "{rules:?}, lost after {worked} messages");
        }
    }
}

/// After a crash or an immediate shutdown, a backend sends a warning instead of an error.
#[test]
fn a_read_is_run_again_after_the_warning_of_a_crash() {
    let mut warning = Vec::new();
    wire::put::message(&mut warning, wire::back::NOTICE, |to| {
        for field in ["SWARNING", "VWARNING", "C57P02", "Mterminating connection", "Rquickdie", ""] {
            wire::put::cstr(to, field.as_bytes());
        }
    });
    for (rules, request) in all_rules().flat_map(|rules| [query, run].map(|say| (rules, say("SELECT 1")))) {
        let mut world = lives(&[], rules, ServerCrash::ended());
        world.crashes_with(&request.0, &warning);
        world.goes_on(&[]);
        let direct = directly(&[step(request, &[], false)], &SharedDatabase::default());
        assert_eq!(answers(&world.heard), direct, "{rules:?}");
    }
}

#[test]
fn an_error_that_arrives_with_the_fatal_error_is_shown_before_sync() {
    for rules in all_rules() {
        let mut world = lives(&[], rules, ServerCrash::ended());
        let mut answer = Vec::new();
        wire::back::Diagnostic::error("57014", "canceling statement").put(&mut answer);
        wire::back::Diagnostic::fatal("57P01", "terminating").put(&mut answer);
        world.death = Some(ServerCrash { words: true, ..ServerCrash::ended() });
        world.crashes_with(&MessageBuilder::default().run("SELECT 1").bare(front::FLUSH).0, &answer);
        assert_eq!(readable(&world.heard), ["E 57014 canceling statement"], "{rules:?}");
    }
}

/// A function call may write on a primary, but not on a standby. The model server knows no functions, so the answer
/// that must arrive is its own error.
#[test]
fn a_function_call_on_a_standby_is_run_again_when_answers_arrive_with_the_fatal_error() {
    let steps = [step(run("SELECT pg_is_in_recovery()"), &[], false)];
    let direct = directly(&steps, &SharedDatabase::default());
    let rules = SessionOptions { rides: true, ..SessionOptions::default() };
    for worked in 0..3 {
        // `promoted` makes the server report that it is a standby until its first ReadyForQuery.
        let world =
            lives(&steps, rules, ServerCrash { worked, words: true, promoted: true, ..ServerCrash::ended() });
        assert!(world.death.is_none(), "the server outlived {worked} messages");
        assert_eq!(answers(&world.heard), direct, "lost after {worked} messages");
    }
}

#[test]
fn a_statement_that_was_described_earlier_in_its_batch_is_retried() {
    for (rules, name) in all_rules().filter(|rules| rules.rides).flat_map(|rules| [(rules, ""), (rules, "a")])
    {
        let new = MessageBuilder::default;
        let prepare = new().parse(name, "SELECT 1").of_statement(front::DESCRIBE, name).bare(front::FLUSH);
        let execute = new().bind("", name).execute("", 0).sync();
        let mut world = lives(&[], rules, ServerCrash { worked: usize::MAX, ..ServerCrash::ended() });
        world.goes_on(&prepare.0);
        assert!(!world.heard.is_empty());
        world.kills_its_server(&execute.0, ConnectionLoss::Ended);
        world.goes_on(&[]);
        let steps = [step(prepare, &[], false), step(execute, &[], false)];
        assert_eq!(answers(&world.heard), directly(&steps, &SharedDatabase::default()));
    }
}
