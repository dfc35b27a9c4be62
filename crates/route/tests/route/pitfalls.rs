//! Protocol edge cases that connection poolers commonly get wrong.

use route::{PoolingMode, SessionOptions};
use wire::front;

use crate::messages::{MessageBuilder, readable};
use crate::pool::{Pool, SeededRng, direct_replies};
use crate::server::SharedDatabase;

/// Checks that the replies match those of a dedicated server, across session options and splits of the byte
/// stream.
fn check(builder: MessageBuilder) {
    let direct = readable(&direct_replies(&builder.0, &SharedDatabase::default()));
    for seed in 1..92 {
        let mode = if seed % 2 == 0 { PoolingMode::Transaction } else { PoolingMode::Session };
        let options = SessionOptions {
            mode,
            survives_failover: seed & 2 != 0,
            settle_commits: seed & 4 != 0,
            settle_autocommit: seed & 8 != 0,
        };
        let mut pool = Pool::new(options, vec![builder.0.clone()], 2, &SharedDatabase::default());
        pool.has_slow_clients = seed >= 60;
        let done = pool.run(&mut SeededRng::new(seed));
        assert_eq!(readable(&pool.clients[0].received), direct, "{options:?} {done:?}");
    }
}

#[test]
fn messages_after_an_error_are_skipped_until_sync() {
    check(
        MessageBuilder::default()
            .parse("a", "SYNTAX")
            .bind("", "a")
            .execute("", 0)
            .sync()
            .bind("", "a")
            .sync(),
    );
    check(MessageBuilder::default().run("FAIL").parse("a", "SELECT 1").sync().parse("a", "SELECT 2").sync());
}

/// A server that is still skipping messages up to a Sync must not return to the pool.
#[test]
fn query_in_a_failed_batch_is_skipped() {
    check(MessageBuilder::default().run("SYNTAX").query("SELECT 2").sync().query("SELECT 3"));
    let options = SessionOptions { mode: PoolingMode::Transaction, ..SessionOptions::default() };
    let left = MessageBuilder::default().run("SYNTAX").query("SELECT 2").bare(front::TERMINATE);
    let mut pool = Pool::new(
        options,
        vec![left.0, MessageBuilder::default().query("SELECT 3").0],
        1,
        &SharedDatabase::default(),
    );
    let _ = pool.run(&mut SeededRng::new(1));
    let free = pool.clients[0].session.is_free();
    assert!(!free, "a server in the middle of a batch was given back");
}

#[test]
fn a_first_statement_that_is_parsed_behind_deallocate_all_survives() {
    check(
        MessageBuilder::default()
            .run("DEALLOCATE ALL")
            .parse("a", "SELECT 1")
            .sync()
            .bind("", "a")
            .execute("", 0)
            .sync(),
    );
}

#[test]
fn each_pipelined_sync_is_answered() {
    check(
        MessageBuilder::default()
            .sync()
            .run("SELECT 1")
            .sync()
            .sync()
            .run("INSERT INTO t VALUES (1)")
            .sync()
            .sync(),
    );
}

#[test]
fn unnamed_statement_can_be_bound_after_the_sync_that_follows_its_parse() {
    check(MessageBuilder::default().parse("", "SELECT 1").sync().bind("", "").execute("", 0).sync());
    check(MessageBuilder::default().run("SET work_mem TO 1").sync().bind("", "").execute("", 0).sync());
    check(
        MessageBuilder::default().run("INSERT INTO t VALUES (1)").sync().bind("", "").execute("", 0).sync(),
    );
    check(MessageBuilder::default().parse("", "SELECT 1").sync().query("SELECT 2").bind("", "").sync());
}

#[test]
fn statements_work_beyond_the_server_cache_limit() {
    let names = ["a", "b", "c", "d"];
    let builder = names.iter().fold(MessageBuilder::default(), |builder, name| {
        builder.parse(name, &format!("SELECT {}", name.len()))
    });
    let builder =
        names.iter().fold(builder.sync(), |builder, name| builder.bind("", name).execute("", 0).sync());
    check(
        builder.parse("a", "SELECT 9").sync().of_statement(front::CLOSE, "a").parse("a", "SELECT 9").sync(),
    );
}

#[test]
fn multi_statement_queries_keep_the_transaction_status() {
    check(
        MessageBuilder::default()
            .query("SELECT 1; BEGIN; INSERT INTO t VALUES (1)")
            .query("COMMIT; SELECT 2")
            .query(";"),
    );
    check(
        MessageBuilder::default()
            .query("BEGIN")
            .query("FAIL")
            .query("COMMIT")
            .query("BEGIN")
            .query("COMMIT AND CHAIN"),
    );
}

#[test]
fn copy_data_can_be_pipelined() {
    let data = |builder: MessageBuilder| builder.copy_data("1").copy_data("2");
    check(
        data(MessageBuilder::default().query("COPY t FROM stdin")).bare(front::COPY_DONE).query("SELECT 1"),
    );
    check(
        data(MessageBuilder::default().run("COPY t FROM stdin").sync())
            .bare(front::COPY_DONE)
            .sync()
            .query("SELECT 1"),
    );
    check(
        data(MessageBuilder::default().run("COPY t FROM stdin"))
            .copy_data("bad")
            .bare(front::COPY_DONE)
            .sync(),
    );
    check(
        data(MessageBuilder::default().query("COPY t FROM stdin"))
            .copy_data("bad")
            .copy_data("3")
            .copy_fail()
            .query("SELECT 1"),
    );
}

#[test]
fn own_queries_wait_for_the_end_of_a_message_that_follows_a_failed_copy() {
    // The proxy reads the session's settings when the COPY has failed.
    let failed = MessageBuilder::default().query("SET work_mem TO 1; COPY t FROM stdin").copy_data("bad");
    check(failed.copy_data(&"7".repeat(200)).bare(front::COPY_DONE).query("SHOW work_mem"));
}

#[test]
fn settings_roll_back_with_their_transaction() {
    let builder =
        MessageBuilder::default().query("BEGIN").query("SET application_name TO a").query("ROLLBACK");
    check(
        builder
            .query("SHOW application_name")
            .query("SET application_name TO b")
            .query("SHOW application_name"),
    );
}

#[test]
fn deallocate_works_as_the_unnamed_statement() {
    let prepared = || MessageBuilder::default().parse("a", "SELECT 1").sync();
    let still = |builder: MessageBuilder| {
        check(builder.sync().bind("", "a").execute("", 0).sync().run("DEALLOCATE a").sync())
    };
    still(prepared().run("DEALLOCATE a").parse("a", "SELECT 2"));
    // DEALLOCATE has no effect if it is only parsed, or follows an error in its batch.
    still(prepared().parse("", "DEALLOCATE a"));
    still(prepared().parse("", "DEALLOCATE a").of_statement(front::DESCRIBE, ""));
    still(prepared().run("DEALLOCATE c").run("DEALLOCATE a"));
    let prepared_again = MessageBuilder::default().of_statement(front::CLOSE, "a").parse("a", "FAIL");
    still(prepared_again.run("DEALLOCATE c").run("DEALLOCATE a"));
    // The name is resolved at each Bind.
    let early = MessageBuilder::default().parse("", "DEALLOCATE a").sync().parse("a", "SELECT 1").sync();
    still(early.bind("", "").execute("", 0).sync().parse("a", "SELECT 2"));
    still(prepared().run("DEALLOCATE a").bind("", "").execute("", 0));
    let other = prepared().parse("", "EXECUTE a").sync().run("DEALLOCATE a").parse("a", "SELECT 2").sync();
    still(other.parse("", "EXECUTE a").bind("", "").execute("", 0));
}

#[test]
fn deallocate_takes_effect_at_execute_not_at_bind() {
    let prepared = || MessageBuilder::default().parse("a", "SELECT 1").sync();
    let then = |builder: MessageBuilder| check(builder.sync().bind("", "a").execute("", 0).sync());
    let bound = |portal| prepared().parse("", "DEALLOCATE a").bind(portal, "");
    then(bound(""));
    then(bound("p"));
    then(bound("").parse("", "SELECT 2").bind("", "").execute("", 0));
    then(bound("p").parse("", "SYNTAX").execute("p", 0));
    then(bound("p").bind("q", "a").execute("p", 0).execute("q", 0));
    then(bound("p").execute("p", 0).run("FAIL"));
    then(bound("p").execute("p", 0).parse("a", "SELECT 3"));
    // A leading empty statement makes no difference.
    check(prepared().query("; DEALLOCATE a").bind("", "a").execute("", 0).sync().query("; EXECUTE a"));
}

#[test]
fn deallocate_works_as_a_named_prepared_statement() {
    let two = MessageBuilder::default().parse("a", "SELECT 1").parse("d", "DEALLOCATE a").sync();
    let again = |builder: MessageBuilder| {
        builder.bind("", "d").execute("", 0).sync().bind("", "a").execute("", 0).sync()
    };
    let builder = again(again(two.clone()).parse("a", "SELECT 2").sync());
    check(builder.parse("a", "SELECT 3").bind("", "a").execute("", 0).sync().query("EXECUTE a"));
    // Reuse the name in the same batch, then let the batch fail before the DEALLOCATE.
    check(
        two.clone().bind("", "d").execute("", 0).parse("a", "SELECT 2").bind("", "a").execute("", 0).sync(),
    );
    let skipped = two.run("FAIL").bind("", "d").execute("", 0).sync();
    check(skipped.bind("", "a").execute("", 0).sync().parse("a", "SELECT 2").sync());
    // The name is resolved at Bind, and the client's unnamed statement is preserved.
    let early =
        MessageBuilder::default().parse("d", "DEALLOCATE a").sync().bind("", "d").execute("", 0).sync();
    check(
        early
            .parse("a", "SELECT 1")
            .parse("", "SELECT 2")
            .bind("", "d")
            .execute("", 0)
            .bind("", "")
            .execute("", 0)
            .sync(),
    );
    // Describing a DEALLOCATE has no effect.
    let looks = MessageBuilder::default().parse("a", "SELECT 1").parse("d", "DEALLOCATE a");
    let looks = looks.of_statement(front::DESCRIBE, "d").sync().bind("", "a").execute("", 0).sync();
    check(looks.bind("", "d").execute("", 0).sync().bind("", "a").sync());
    let two =
        MessageBuilder::default().query("BEGIN").parse("a", "SELECT 1").parse("d", "DEALLOCATE a").sync();
    check(two.query("FAIL").of_statement(front::DESCRIBE, "d").sync().query("ROLLBACK"));
    let runs = MessageBuilder::default().parse("b", "SELECT 1").parse("e", "EXECUTE b").sync();
    check(runs.bind("", "e").execute("", 0).sync().bind("", "e").execute("", 0).sync());
}
