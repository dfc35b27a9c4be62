//! What a session does with a statement that would pin its client.

use route::session::{ClientStep, PinPolicy, PoolingMode};
use route::{SendPlans, SessionOptions, StatementCache};

use crate::messages::{MessageBuilder, readable};
use crate::pool::{Pool, SeededRng, new_backend, new_session};
use crate::server::SharedDatabase;

fn options(mode: PoolingMode) -> SessionOptions {
    SessionOptions { mode, ..SessionOptions::default() }
}

#[test]
fn a_session_asks_before_it_sends_a_statement_that_pins() {
    let text = "LISTEN jobs";
    let parse_bytes = MessageBuilder::default().parse("", text).0.len();
    for (input, asks_at) in
        [(MessageBuilder::default().query(text), 0), (MessageBuilder::default().run(text), parse_bytes)]
    {
        let mut session = new_session(options(PoolingMode::Transaction));
        let mut backend = new_backend();
        let mut cache = StatementCache::new(0, 1);
        let mut out = SendPlans::default();
        session.attach(&mut backend, &mut out);
        session.set_pin_policy(PinPolicy::Ask);
        let taken = session.front(&mut cache, Some(&mut backend), &input.0, &mut out);
        assert_eq!((taken.bytes, taken.step), (asks_at, ClientStep::NeedsPin));
        assert!(!session.is_pinning());
        session.set_pin_policy(PinPolicy::Allow);
        let taken = session.front(&mut cache, Some(&mut backend), &input.0[asks_at..], &mut out);
        assert_eq!(taken.bytes, input.0.len() - asks_at);
        // The pin counts before the server has answered.
        assert!(session.is_pinning() && session.pins().is_empty());
    }
}

#[test]
fn a_refused_or_canceled_statement_is_not_run_except_in_session_mode() {
    for (mode, policy, code) in [
        (PoolingMode::Transaction, PinPolicy::Refuse, Some("53300")),
        (PoolingMode::Transaction, PinPolicy::Cancel, Some("57014")),
        (PoolingMode::Session, PinPolicy::Refuse, None),
    ] {
        let input = MessageBuilder::default().query("CREATE TEMP TABLE x");
        let mut pool = Pool::new(options(mode), vec![input.0], 1, &SharedDatabase::default());
        pool.clients[0].session.set_pin_policy(policy);
        pool.run(&mut SeededRng::new(1)).unwrap();
        let replies = readable(&pool.clients[0].received).concat();
        assert!(code.is_none_or(|code| replies.contains(code)), "{replies}");
        assert_eq!(pool.servers[0].server.temps.is_empty(), code.is_some(), "{replies}");
    }
}
