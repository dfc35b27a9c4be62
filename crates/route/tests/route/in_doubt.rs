//! Successes that are none: what the server says is not what its client may hear.

use route::session::{ClientStep, ConnectionLoss, ServerStep};
use route::{Backend, PoolingMode, SendPlans, Session, SessionOptions, StatementCache};
use wire::back::{self, Diagnostic, TransactionStatus};
use wire::put;

use crate::messages::{MessageBuilder, readable};
use crate::pool::{new_backend, new_session};

/// A client, its server, and what each has got.
struct SessionFixture {
    session: Session,
    backend: Backend,
    statement_cache: StatementCache,
    client: Vec<u8>,
    server: Vec<u8>,
}

impl SessionFixture {
    fn new() -> SessionFixture {
        let rules = SessionOptions {
            mode: PoolingMode::Transaction,
            rides: true,
            settle_commits: true,
            settle_autocommit: true,
        };
        let (session, backend) = (new_session(rules), new_backend());
        let mut pair = SessionFixture {
            session,
            backend,
            statement_cache: StatementCache::new(0, 1),
            client: Vec::new(),
            server: Vec::new(),
        };
        let mut out = SendPlans::default();
        pair.session.attach(&mut pair.backend, &mut out);
        pair
    }

    fn take(&mut self, out: &SendPlans, came_in: &[u8], from_client: bool) {
        let (to_client, to_server) = if from_client { (&[][..], came_in) } else { (came_in, &[][..]) };
        out.to_client.slices(to_client).for_each(|bytes| self.client.extend_from_slice(bytes));
        out.to_server.slices(to_server).for_each(|bytes| self.server.extend_from_slice(bytes));
    }

    fn client_sends(&mut self, say: MessageBuilder) {
        let mut out = SendPlans::default();
        let taken = self.session.front(&mut self.statement_cache, Some(&mut self.backend), &say.0, &mut out);
        assert_eq!((taken.bytes, taken.step), (say.0.len(), ClientStep::More));
        self.take(&out, &say.0, true);
    }

    fn answers(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let (mut bytes, mut out) = (Vec::new(), SendPlans::default());
        write(&mut bytes);
        let heard = self.session.back(&mut self.backend, &bytes, &mut out);
        assert_eq!(heard, (bytes.len(), ServerStep::More));
        self.take(&out, &bytes, false);
    }

    fn asked_for(&mut self, text: &str) -> bool {
        let asked = std::mem::take(&mut self.server);
        asked.windows(text.len()).any(|w| w == text.as_bytes())
    }
}

fn done(to: &mut Vec<u8>, tag: &str, transaction: TransactionStatus) {
    back::command_complete(to, tag.as_bytes());
    back::ready(to, transaction);
}

fn cut_short(to: &mut Vec<u8>) {
    put::message(to, back::NOTICE, |to| {
        to.extend_from_slice(b"SWARNING\0C01000\0Mx\0RSyncRepWaitForLSN\0\0")
    });
}

/// Whatever kept us from asking rolled the transaction back: 'INSERT 0 1' would be a lie.
#[test]
fn a_question_of_ours_that_fails_is_no_success() {
    let mut pair = SessionFixture::new();
    pair.client_sends(MessageBuilder::default().query("INSERT INTO t VALUES (1)"));
    pair.answers(|to| done(to, "BEGIN", TransactionStatus::Open));
    pair.answers(|to| done(to, "INSERT 0 1", TransactionStatus::Open));
    assert!(pair.client.is_empty(), "shown before it was certain");
    pair.answers(|to| {
        Diagnostic::error("42501", "permission denied").put(to);
        back::ready(to, TransactionStatus::Failed);
    });
    assert!(pair.asked_for("COMMIT"));
    pair.answers(|to| done(to, "ROLLBACK", TransactionStatus::Idle));
    assert_eq!(readable(&pair.client), ["E 42501 permission denied", "Z I"]);
}

/// In the client's own block it hears of it with its next statement, and not as a ROLLBACK for its COMMIT.
#[test]
fn a_block_that_a_question_of_ours_has_ended_says_so() {
    let mut pair = SessionFixture::new();
    pair.client_sends(MessageBuilder::default().query("BEGIN"));
    pair.answers(|to| done(to, "BEGIN", TransactionStatus::Open));
    pair.client_sends(MessageBuilder::default().query("INSERT INTO t VALUES (1)"));
    pair.answers(|to| done(to, "INSERT 0 1", TransactionStatus::Open));
    pair.answers(|to| {
        Diagnostic::error("57014", "canceled").put(to);
        back::ready(to, TransactionStatus::Failed);
    });
    pair.client.clear();
    pair.client_sends(MessageBuilder::default().query("COMMIT"));
    pair.answers(|to| done(to, "ROLLBACK", TransactionStatus::Idle));
    assert_eq!(readable(&pair.client), ["E 57014 canceled", "Z I"]);
}

/// A cancel that meets the beginning of a block, or what only reads, puts no commit in doubt.
#[test]
fn what_commits_nothing_needs_no_proof_when_it_was_cancelled() {
    let begun = [("BEGIN", "BEGIN"), ("START TRANSACTION", "START TRANSACTION")];
    for (text, tag) in begun {
        let mut pair = SessionFixture::new();
        pair.client_sends(MessageBuilder::default().query(text));
        pair.session.cancelled();
        pair.answers(|to| done(to, tag, TransactionStatus::Open));
        assert_eq!(readable(&pair.client), [format!("C {tag}"), "Z T".to_string()]);
    }
    let mut pair = SessionFixture::new();
    pair.client_sends(MessageBuilder::default().query("BEGIN; INSERT INTO t VALUES (1)"));
    pair.session.cancelled();
    pair.answers(|to| back::command_complete(to, b"BEGIN"));
    pair.answers(|to| done(to, "INSERT 0 1", TransactionStatus::Open));
    assert_eq!(readable(&pair.client), ["C BEGIN", "C INSERT 0 1", "Z T"]);
    let mut pair = SessionFixture::new();
    pair.client_sends(MessageBuilder::default().query("SELECT 1"));
    pair.session.cancelled();
    pair.answers(|to| done(to, "SELECT 1", TransactionStatus::Idle));
    assert_eq!(readable(&pair.client), ["C SELECT 1", "Z I"]);
    // Its next commit is as certain as any other.
    pair.client.clear();
    pair.client_sends(MessageBuilder::default().query("INSERT INTO t VALUES (1)"));
    pair.answers(|to| done(to, "BEGIN", TransactionStatus::Open));
    pair.answers(|to| done(to, "INSERT 0 1", TransactionStatus::Open));
    pair.answers(|to| back::ready(to, TransactionStatus::Open));
    pair.answers(|to| done(to, "COMMIT", TransactionStatus::Idle));
    assert_eq!(readable(&pair.client), ["C INSERT 0 1", "Z I"]);
}

/// A commit whose wait for the standbys was cut short is shown once a later one has waited.
#[test]
fn a_commit_that_did_not_wait_is_proven_before_it_is_shown() {
    let mut pair = SessionFixture::new();
    pair.client_sends(MessageBuilder::default().query("SELECT f()"));
    pair.session.cancelled();
    pair.answers(|to| {
        cut_short(to);
        done(to, "SELECT 1", TransactionStatus::Idle);
    });
    pair.answers(early_check);
    assert!(pair.client.is_empty(), "shown though no standby need have it");
    assert!(pair.asked_for("pg_logical_emit_message"));
    pair.answers(|to| done(to, "COMMIT", TransactionStatus::Idle));
    assert_eq!(readable(&pair.client), ["C SELECT 1", "Z I"]);
}

/// The answer to the check that is sent behind a call of an unknown function.
fn early_check(to: &mut Vec<u8>) {
    done(to, "SELECT 1", TransactionStatus::Idle);
}

fn row(to: &mut Vec<u8>) {
    put::message(to, back::ROW_DESCRIPTION, |to| to.extend_from_slice(&[0, 0]));
    put::message(to, back::DATA_ROW, |to| to.extend_from_slice(&[0, 0]));
}

/// A client that wants no warnings.
fn mute() -> SessionFixture {
    let mut pair = SessionFixture::new();
    pair.client_sends(MessageBuilder::default().query("SET client_min_messages TO error"));
    pair.answers(|to| done(to, "SET", TransactionStatus::Idle));
    pair.answers(|to| {
        back::text_row(to, [Some(&b"client_min_messages"[..]), Some(b"error")].into_iter());
        done(to, "SELECT 1", TransactionStatus::Idle);
    });
    pair.client.clear();
    pair.server.clear();
    pair
}

/// Whoever cancels what may write, or wants no warnings, is not told of the wait that was cut short: the end of a SELECT
/// is no plainer for that, even where all of it comes at once.
#[test]
fn a_select_that_may_have_written_is_proven_when_nobody_says_whether_it_waited() {
    for (mut pair, cancels) in [(SessionFixture::new(), true), (mute(), false)] {
        pair.client_sends(MessageBuilder::default().query("SELECT f()"));
        if cancels {
            pair.session.cancelled();
        }
        pair.answers(|to| {
            row(to);
            done(to, "SELECT 1", TransactionStatus::Idle);
        });
        pair.answers(early_check);
        let ends = readable(&pair.client).iter().any(|one| one.starts_with("C ") || one.starts_with("Z "));
        assert!(!ends, "shown though no standby need have it: {cancels}");
        assert!(pair.asked_for("pg_logical_emit_message"), "{cancels}");
        pair.answers(|to| done(to, "COMMIT", TransactionStatus::Idle));
        assert_eq!(readable(&pair.client).last().map(String::as_str), Some("Z I"), "{cancels}");
    }
}

/// What stands behind a commit in one text waits for the commit's proof as well.
#[test]
fn rows_behind_a_commit_that_did_not_wait_are_kept_back() {
    let mut pair = SessionFixture::new();
    pair.client_sends(MessageBuilder::default().query("BEGIN"));
    pair.answers(|to| done(to, "BEGIN", TransactionStatus::Open));
    pair.client.clear();
    pair.client_sends(MessageBuilder::default().query("COMMIT; SELECT 7"));
    pair.answers(cut_short);
    pair.answers(|to| back::command_complete(to, b"COMMIT"));
    pair.answers(row);
    pair.answers(|to| done(to, "SELECT 1", TransactionStatus::Idle));
    assert!(pair.client.is_empty(), "shown though no standby need have it");
    assert!(pair.asked_for("pg_logical_emit_message"));
    pair.answers(|to| done(to, "COMMIT", TransactionStatus::Idle));
    let heard = readable(&pair.client);
    assert_eq!(heard.first().map(String::as_str), Some("C COMMIT"), "{heard:?}");
    assert_eq!(heard.last().map(String::as_str), Some("Z I"), "{heard:?}");
}

/// A COMMIT behind EXECUTE in one text is a commit like any other.
#[test]
fn a_commit_behind_execute_is_one() {
    let prepared = |pair: &mut SessionFixture| {
        pair.client_sends(MessageBuilder::default().parse("a", "INSERT INTO t VALUES (1)").sync());
        pair.answers(|to| {
            back::bare(to, back::PARSE_COMPLETE);
            wire::put::message(to, back::PARAMETER_DESCRIPTION, |to| to.extend([0, 0]));
            back::bare(to, back::NO_DATA);
            back::ready(to, TransactionStatus::Idle);
        });
        pair.client_sends(MessageBuilder::default().query("BEGIN"));
        pair.answers(|to| done(to, "BEGIN", TransactionStatus::Open));
        pair.client.clear();
        pair.server.clear();
    };
    for text in ["INSERT INTO t VALUES (1); COMMIT", "EXECUTE a; COMMIT", "/* c */ EXECUTE a; COMMIT"] {
        let mut pair = mute();
        prepared(&mut pair);
        pair.client_sends(MessageBuilder::default().query(text));
        pair.answers(|to| {
            back::command_complete(to, b"INSERT 0 1");
            done(to, "COMMIT", TransactionStatus::Idle);
        });
        assert!(pair.asked_for("pg_logical_emit_message"), "{text}");
        let mut pair = SessionFixture::new();
        prepared(&mut pair);
        pair.client_sends(MessageBuilder::default().query(text));
        let mut out = SendPlans::default();
        pair.session.lost(ConnectionLoss::Silent, None, &mut out);
        pair.take(&out, &[], false);
        assert!(readable(&pair.client)[0].starts_with("E 08007"), "{text} {:?}", readable(&pair.client));
    }
}
