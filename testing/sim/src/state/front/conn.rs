//! A connection from a proxy to a server, with the bytes in flight.

use std::collections::VecDeque;

use super::backend::Backend;
use super::proxy::Borrower;
use crate::base::clock::Micros;
use crate::base::network::HostIndex;

/// Few, so that some are put away.
pub const PREPARED_MAX: usize = 2;

/// One connection, with both its ends.
#[derive(Debug)]
pub struct Conn {
    /// Whose.
    pub proxy: usize,
    /// To which server.
    pub at: HostIndex,
    /// What the proxy knows of it.
    pub known: route::Backend,
    /// The process at the other end.
    pub backend: Backend,
    /// Who has it.
    pub user: Option<Borrower>,
    /// It can be used.
    pub open: bool,
    pub up: VecDeque<(Micros, UpstreamPacket)>,
    pub down: VecDeque<(Micros, DownstreamPacket)>,
    /// Come in at the proxy, and not used yet.
    pub came_in: Vec<u8>,
    /// The server's end is gone.
    pub ended: bool,
    /// The proxy's is.
    pub closed: bool,
    pub dark_since: Option<Micros>,
    /// Questions for a transaction's number that were sent, and answers that came.
    pub numbers: (u32, u32),
    /// Cancels under way.
    pub cancels: u32,
}

impl Conn {
    /// One that is being opened.
    pub fn new(proxy: usize, at: HostIndex) -> Conn {
        Conn {
            proxy,
            at,
            known: route::Backend::new(0, std::collections::BTreeMap::new(), PREPARED_MAX),
            backend: Backend::default(),
            user: None,
            open: false,
            up: VecDeque::new(),
            down: VecDeque::new(),
            came_in: Vec::new(),
            ended: false,
            closed: false,
            dark_since: None,
            numbers: (0, 0),
            cancels: 0,
        }
    }

    pub fn describe(&self, id: u64) -> String {
        let word = |yes, word| if yes { word } else { "" };
        format!(
            "{id} to host {} of {:?}{}{}{}{}",
            self.at,
            self.user,
            word(self.open, " open"),
            word(self.ended, " ended"),
            word(self.closed, " closed"),
            word(self.backend.waits(), " committing"),
        )
    }

    /// The proxy's end is gone without a word.
    pub fn vanish(&mut self) {
        self.closed = true;
        self.up.clear();
        self.user = None;
    }

    pub fn is_ending(&self) -> bool {
        self.down.iter().any(|(_, down)| matches!(down, DownstreamPacket::Fin | DownstreamPacket::Reset))
    }
}

/// What goes from a proxy to a server.
#[derive(Clone, Debug)]
pub enum UpstreamPacket {
    Bytes(Vec<u8>),
    /// The proxy has closed it.
    Fin,
}

/// What goes back.
#[derive(Clone, Debug)]
pub enum DownstreamPacket {
    Bytes(Vec<u8>),
    Fin,
    Reset,
}
