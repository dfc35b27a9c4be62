//! A reader that leaves its standby for the primary first waits for a lease, but not forever.

use std::time::Duration;

use cluster::Time;
use route::reader::{Binding, Instance, Positions, Preference, Reader, Reason, Request, Servers, Step};

const PRIMARY: &str = "n1";
const STANDBY: &str = "n2";
const ON_PRIMARY: Step<&str> = Step::Primary(Reason::NoStandby);

struct Table {
    now_ms: u64,
    primary: &'static str,
    candidates: Vec<&'static str>,
    has_lease: bool,
}

impl Servers for Table {
    type Id = &'static str;

    fn now(&self) -> Time {
        Time(Duration::from_millis(self.now_ms))
    }

    fn term(&self) -> u64 {
        1
    }

    fn primary(&self) -> Option<&Self::Id> {
        Some(&self.primary)
    }

    fn primary_lost_at(&self) -> Time {
        self.now()
    }

    fn has_lease(&self) -> bool {
        self.has_lease
    }

    fn candidates(&self) -> &[Self::Id] {
        &self.candidates
    }

    fn is_eligible(&self, server: &Self::Id) -> bool {
        self.candidates.contains(server)
    }

    fn is_reachable(&self, _: &Self::Id) -> bool {
        true
    }

    fn follows(&self, _: &Self::Id) -> bool {
        true
    }

    fn may_be_shared(&self) -> bool {
        false
    }

    fn rank(&self, server: &Self::Id) -> impl Ord {
        *server
    }
}

struct Client {
    reader: Reader<&'static str>,
    table: Table,
    positions: Positions<&'static str>,
}

impl Client {
    fn on_standby() -> Self {
        let table = Table { now_ms: 0, primary: PRIMARY, candidates: vec![STANDBY], has_lease: false };
        let mut client = Self { reader: Reader::default(), table, positions: Positions::default() };
        assert_eq!(client.begin(None), Step::Any);
        assert!(client.reader.admit_standby(&STANDBY, Instance(1), &client.table, &mut client.positions));
        client
    }

    fn begin(&mut self, preference: Option<Preference<&'static str>>) -> Step<&'static str> {
        let request = Request {
            is_fresh: false,
            read_after: None,
            binding: Binding::None,
            preference,
            short_wait: Duration::from_millis(10),
            long_wait: Duration::from_secs(1),
        };
        self.reader.begin(request, &self.table, &mut self.positions)
    }

    fn resume(&mut self) -> Step<&'static str> {
        self.reader.resume(&self.table, &mut self.positions)
    }
}

#[test]
fn every_move_to_the_primary_waits_for_a_lease() {
    for (candidates, preference) in [
        (vec![PRIMARY], None),
        (vec![PRIMARY], Some(Preference::LessLoaded(PRIMARY))),
        (vec![PRIMARY, STANDBY], Some(Preference::LessLoaded(PRIMARY))),
        (vec![STANDBY], Some(Preference::Exporter(PRIMARY))),
    ] {
        let mut client = Client::on_standby();
        client.table.candidates = candidates;
        assert_eq!(client.begin(preference), Step::Wait);
        client.table.has_lease = true;
        assert_eq!(client.resume(), ON_PRIMARY);
        assert!(client.reader.permits_primary(&PRIMARY));
    }
}

#[test]
fn move_continues_without_a_lease_after_half_a_second() {
    let mut client = Client::on_standby();
    client.table.candidates = vec![PRIMARY];
    assert_eq!(client.begin(None), Step::Wait);
    client.table.now_ms = 499;
    assert_eq!(client.resume(), Step::Wait);
    client.table.now_ms = 500;
    assert_eq!(client.resume(), ON_PRIMARY);
}

#[test]
fn reader_whose_standby_is_promoted_needs_no_lease() {
    let mut client = Client::on_standby();
    (client.table.primary, client.table.candidates) = (STANDBY, Vec::new());
    assert_eq!(client.begin(None), ON_PRIMARY);
}

#[test]
fn reader_that_queues_for_its_standby_takes_no_connection_to_another_primary() {
    let mut client = Client::on_standby();
    assert_eq!(client.begin(None), Step::Use(STANDBY));
    assert!(!client.reader.permits_primary(&PRIMARY));
    assert!(client.reader.permits_primary(&STANDBY), "the standby may have been promoted");
}
