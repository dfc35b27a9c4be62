//! Clients get the same replies through the proxy as from a dedicated server.

use proptest::prelude::*;
use route::{PoolingMode, SessionOptions};
use wire::front;

use crate::messages::{MessageBuilder, readable};
use crate::pool::{Pool, SeededRng, direct_replies};
use crate::server::SharedDatabase;

/// Appends a random request.
fn request(builder: MessageBuilder, rng: &mut SeededRng, row: &mut u64, blocks: bool) -> MessageBuilder {
    *row += 1;
    let text = |rng: &mut SeededRng, row: u64| match rng.below(if blocks { 17 } else { 14 }) {
        0..3 => "SELECT 1".into(),
        3..6 => format!("INSERT INTO t VALUES ({row})"),
        6 => "FAIL".into(),
        7 => format!("SET work_mem TO {}", rng.below(3)),
        8 => "SHOW work_mem".into(),
        9 => format!("SET application_name TO a{}", rng.below(3)),
        10 => format!("SELECT set_config('app.x', '{}', false)", rng.below(3)),
        11 => "SHOW app.x".into(),
        12 => ["", "SYNTAX", "INSERT INTO t VALUES (666)"][rng.below(3)].into(),
        13 => [
            "SELECT 2",
            "CREATE TEMP TABLE x",
            "CREATE TEMP TABLE y ON COMMIT DROP",
            "DROP TABLE x",
            "DISCARD TEMP",
        ][rng.below(5)]
        .into(),
        14 => "BEGIN".into(),
        15 => ["COMMIT", "COMMIT", "COMMIT AND CHAIN"][rng.below(3)].into(),
        _ => "ROLLBACK".to_string(),
    };
    match rng.below(10) {
        0..3 => builder.query(&text(rng, *row)),
        3 => {
            let texts: Vec<String> = (0..3).map(|_| text(rng, *row)).collect();
            builder.query(&texts.join("; "))
        }
        4 => {
            let name = ["a", "b"][rng.below(2)];
            builder.query(&format!("{} {name}", ["EXECUTE", "DEALLOCATE"][rng.below(2)]))
        }
        5 if rng.one_in(3) => builder.query(["DEALLOCATE ALL", "DISCARD ALL"][rng.below(2)]),
        5 => copy(builder, rng, *row),
        _ => batch(builder, rng, |rng| text(rng, *row)),
    }
}

fn batch(
    builder: MessageBuilder,
    rng: &mut SeededRng,
    text: impl Fn(&mut SeededRng) -> String,
) -> MessageBuilder {
    let name = |rng: &mut SeededRng| ["", "", "a", "b"][rng.below(4)];
    let mut builder = builder;
    for _ in 0..=rng.below(4) {
        let n = name(rng);
        builder = match rng.below(10) {
            0..3 => builder.parse(n, &text(rng)).bind("", n).execute("", 0),
            3 => builder.parse(n, &text(rng)),
            4 | 5 => builder.bind("", n).execute("", i32::from(rng.one_in(4))),
            // Parse first: the proxy would otherwise have to prepare the statement, which fails in an aborted
            // transaction.
            6 => builder.parse(n, &text(rng)).of_statement(front::DESCRIBE, n),
            7 => builder.of_statement(front::CLOSE, n),
            8 => {
                let (by, text) = [("d", "DEALLOCATE a"), ("e", "EXECUTE b")][rng.below(2)];
                let by = if rng.one_in(3) { "" } else { by };
                let says = rng.one_in(2);
                let builder = if says { builder.parse(by, text) } else { builder };
                // Describe only directly after a Parse. Otherwise the proxy would have to prepare the
                // statement, which fails in an aborted transaction.
                let looks = text.starts_with('D') && says && rng.one_in(3);
                let builder = if looks { builder.of_statement(front::DESCRIBE, by) } else { builder };
                builder.bind("", by).execute("", 0)
            }
            _ => builder.bare(front::FLUSH).bind("", n).of_portal(front::DESCRIBE, "").execute("", 0),
        };
    }
    builder.sync()
}

fn copy(builder: MessageBuilder, rng: &mut SeededRng, row: u64) -> MessageBuilder {
    let extended = rng.one_in(2);
    let simple = ["COPY t FROM stdin", "SET work_mem TO 4; COPY t FROM stdin"][rng.below(2)];
    let builder = if extended { builder.run("COPY t FROM stdin") } else { builder.query(simple) };
    let builder = if extended && rng.one_in(2) { builder.sync() } else { builder };
    let builder = builder.copy_data(&row.to_string()).copy_data(if rng.one_in(3) { "bad" } else { "9000" });
    let builder = builder.copy_data("0000000000000000000000009001");
    let builder = if rng.one_in(4) { builder.copy_fail() } else { builder.bare(front::COPY_DONE) };
    // Replace the unnamed statement, so that no later Bind runs the COPY without data.
    if extended { builder.sync().run("SELECT 3").sync() } else { builder }
}

fn script(rng: &mut SeededRng, client: u64, requests: usize, blocks: bool) -> Vec<u8> {
    let mut row = client * 1000 + 1000;
    let builder =
        (0..requests).fold(MessageBuilder::default(), |builder, _| request(builder, rng, &mut row, blocks));
    // Leave no batch or transaction open.
    builder.sync().query("ROLLBACK").0
}

/// Normalizes permitted differences. In an aborted transaction, PostgreSQL sends ParameterDescription before
/// the error, but the proxy does not if it must prepare the statement first.
fn comparable(bytes: &[u8]) -> Vec<String> {
    let mut said = readable(bytes);
    let fails: Vec<bool> =
        said.iter().skip(1).map(|next| next.starts_with("E 25P02")).chain([false]).collect();
    let mut fails = fails.into_iter();
    said.retain(|one| !fails.next().is_some_and(|fails| fails && one == "t"));
    // The position of ParameterStatus within a reply is not significant.
    for request in said.split_inclusive_mut(|one| one.starts_with("Z ")) {
        let end = request.len() - usize::from(request.last().is_some_and(|one| one.starts_with("Z ")));
        request[..end].sort_by_key(|one| one.starts_with("S "));
    }
    said
}

fn check(seed: u64, requests: usize, mode: PoolingMode) -> Result<(), TestCaseError> {
    let rng = &mut SeededRng::new(seed);
    let options = SessionOptions {
        mode,
        survives_failover: rng.one_in(2),
        settle_commits: rng.one_in(2),
        settle_autocommit: rng.one_in(2),
    };
    let count = 1 + rng.below(3);
    let scripts: Vec<Vec<u8>> =
        (0..count).map(|i| script(rng, i as u64, requests, mode != PoolingMode::Statement)).collect();
    let (alone, together) = (SharedDatabase::default(), SharedDatabase::default());
    let direct: Vec<Vec<u8>> = scripts.iter().map(|script| direct_replies(script, &alone)).collect();
    // A client with a temporary table is pinned, so each client needs its own server.
    let keeps = scripts.iter().any(|script| script.windows(12).any(|w| w == b"TEMP TABLE x"));
    let servers = if mode == PoolingMode::Session || keeps { count } else { 1 + rng.below(3) };
    let mut pool = Pool::new(options, scripts.clone(), servers, &together);
    pool.is_lockstep = rng.one_in(2);
    pool.clients[0].stops_at_boundaries = rng.one_in(2);
    pool.has_slow_clients = rng.one_in(3);
    let done = pool.run(rng);
    for (i, (client, direct)) in pool.clients.iter().zip(&direct).enumerate() {
        let (received, direct) = (comparable(&client.received), comparable(direct));
        let at = received.iter().zip(&direct).take_while(|(a, b)| a == b).count();
        if at < received.len().max(direct.len()) || done.is_err() {
            let asked = crate::messages::messages(&scripts[i]);
            let asked: Vec<String> = asked
                .iter()
                .map(|(t, b)| format!("{t} {}", String::from_utf8_lossy(b).replace('\0', ".")))
                .collect();
            let near = |list: &[String]| list[at.saturating_sub(4)..(at + 5).min(list.len())].to_vec();
            println!("{}", asked.join(" | "));
            return Err(TestCaseError::fail(format!(
                "seed {seed} {options:?} client {i} of {count}, answer {at}\n heard {:?}\ndirect {:?}\n{done:?}",
                near(&received),
                near(&direct)
            )));
        }
    }
    prop_assert_eq!(&alone.borrow().rows, &together.borrow().rows);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, max_shrink_iters: 60, ..ProptestConfig::default() })]

    #[test]
    fn transaction_mode_matches_a_direct_connection(seed in 0_u64..u64::MAX, requests in 1_usize..12) {
        check(seed, requests, PoolingMode::Transaction)?;
    }

    #[test]
    fn session_mode_matches_a_direct_connection(seed in 0_u64..u64::MAX, requests in 1_usize..12) {
        check(seed, requests, PoolingMode::Session)?;
    }

    #[test]
    fn statement_mode_matches_a_direct_connection(seed in 0_u64..u64::MAX, requests in 1_usize..12) {
        check(seed, requests, PoolingMode::Statement)?;
    }
}
