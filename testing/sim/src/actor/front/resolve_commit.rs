//! Finds out what became of a COMMIT whose answer was lost (`proxy::client::resolve_commit`, call for call).

use route::routes;
use route::session::{BARRIER, CommitOutcome};
use wire::back;
use wire::frame::{HEADER_BYTES, Header};

use crate::base::clock::{Micros, ms};
use crate::base::mutation::Env;
use crate::state::event::{FrontEvent, SimEvent};
use crate::state::front::ProxyTier;
use crate::state::front::conn::UpstreamPacket;
use crate::state::front::proxy::Borrower;
use crate::world::World;

/// Between two looks, while the transaction is still under way (`resolve_commit::LOOK_AGAIN`).
const LOOK_AGAIN: Micros = ms(20);

impl World {
    /// Begins to ask, or asks again.
    pub(super) fn ask_fate(&mut self, app: usize) {
        let Some(settling) = &self.front.apps[app].settling else { return };
        if self.is(Env::AgainUnproven) {
            return self.settled(app, CommitOutcome::NotCommitted);
        }
        if self.now >= settling.end {
            return self.fate_unknown(app, "it took too long");
        }
        let proxy = self.front.apps[app].proxy;
        match self.try_get(proxy) {
            Some(id) => self.fate_server(app, id),
            None => self.wait_in_queue(proxy, Borrower::Fate(app)),
        }
    }

    pub(super) fn fate_unknown(&mut self, app: usize, why: &'static str) {
        self.front.apps[app].loss.unsettled = Some(why);
        self.settled(app, CommitOutcome::Unknown);
    }

    /// It has got a connection to the leader.
    pub(super) fn fate_server(&mut self, app: usize, id: u64) {
        let proxy = self.front.apps[app].proxy;
        let Some(settling) = self.front.apps[app].settling.as_mut() else { return self.give_back(id) };
        (settling.proven, settling.failed, settling.said) = (false, false, None);
        let (ran_in, xid) = (settling.ran_in, settling.xid);
        let openings = &self.front.proxies[proxy].merged.openings;
        let asks = self.front.conns.get(&id).map_or(0, |c| c.known.timeline);
        let Some(mut fate) = routes::commit_resolution_of(openings, ran_in, xid, asks) else {
            self.give_back(id);
            return self.after(LOOK_AGAIN, SimEvent::Front(Box::new(FrontEvent::LookAgain(app))));
        };
        if self.is(Env::XidCompared) && fate == routes::CommitResolution::NotCommitted {
            fate = routes::CommitResolution::AskXactStatus;
        }
        match fate {
            routes::CommitResolution::NotCommitted => {
                self.give_back(id);
                self.settled(app, CommitOutcome::NotCommitted);
            }
            routes::CommitResolution::Unknown => {
                self.give_back(id);
                self.fate_unknown(app, "no opening tells");
            }
            routes::CommitResolution::AskXactStatus => {
                if let Some(conn) = self.front.conns.get_mut(&id) {
                    conn.user = Some(Borrower::Fate(app));
                }
                let text = if self.is(Env::StatusUnproven) { "BEGIN; COMMIT" } else { BARRIER };
                self.ask_server(id, text);
            }
        }
    }

    fn ask_server(&mut self, id: u64, text: &str) {
        let mut bytes = Vec::new();
        wire::front::query(&mut bytes, text.as_bytes());
        self.send_up(id, UpstreamPacket::Bytes(bytes));
    }

    /// The leader has answered, or a part of it.
    pub(super) fn fate_hears(&mut self, app: usize, id: u64) {
        loop {
            let ProxyTier { apps, conns, .. } = &mut self.front;
            let (Some(settling), Some(conn)) = (apps[app].settling.as_mut(), conns.get_mut(&id)) else {
                return;
            };
            let Ok(Some(header)) = Header::read(&conn.came_in) else { return };
            let Some(body) = header.body(&conn.came_in).map(<[u8]>::to_vec) else { return };
            conn.came_in.drain(..HEADER_BYTES + body.len());
            match header.tag {
                back::ERROR => settling.failed = true,
                back::NOTICE if back::field(&body, b'R') == Some(b"SyncRepWaitForLSN") => {
                    settling.failed = true
                }
                back::DATA_ROW => {
                    let value = back::values(&body).next().flatten();
                    settling.said = value.map(|v| String::from_utf8_lossy(v).into_owned());
                }
                back::READY => return self.fate_answered(app, id),
                _ => {}
            }
        }
    }

    fn fate_answered(&mut self, app: usize, id: u64) {
        let Some(settling) = self.front.apps[app].settling.as_mut() else { return };
        if settling.failed {
            self.close_conn(id);
            return self.fate_lost(app);
        }
        if !std::mem::replace(&mut settling.proven, true) {
            let question = format!("SELECT pg_catalog.txid_status({})", settling.xid);
            settling.said = None;
            return self.ask_server(id, &question);
        }
        let said = settling.said.take();
        self.give_back(id);
        match said.as_deref() {
            Some("committed") => self.settled(app, CommitOutcome::Committed),
            Some("aborted") => self.settled(app, CommitOutcome::NotCommitted),
            Some(_) => self.after(LOOK_AGAIN, SimEvent::Front(Box::new(FrontEvent::LookAgain(app)))),
            None => self.fate_unknown(app, "too old"),
        }
    }

    /// The server that was asked went as well.
    pub(super) fn fate_lost(&mut self, app: usize) {
        self.after(LOOK_AGAIN, SimEvent::Front(Box::new(FrontEvent::LookAgain(app))));
    }
}
