//! The WAL positions that a thread knows, the readers that wait for one, and the tasks that query them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use cluster::Time;
use route::reader::Positions;
use tokio::sync::Notify;

use super::Pool;
use crate::base::control::{ClientControl, ClientSignal};

#[derive(Default)]
pub struct PositionQueries {
    pub known: RefCell<Positions<Rc<str>>>,
    pub queries: Cell<u64>,
    /// When the routing table last had a primary, if it has none now.
    pub primary_lost_at: Cell<Time>,
    /// The clients that wait for an answer, by ID.
    readers: RefCell<BTreeMap<u32, Rc<ClientControl>>>,
    pub(super) tasks: RefCell<BTreeMap<Rc<str>, Rc<Task>>>,
}

/// The handle of the task that queries one server.
pub(super) struct Task {
    pub pool: Rc<Pool>,
    /// The tick in which that pool last needed a position.
    pub needed_at: Cell<Instant>,
    pub has_work: Notify,
}

impl PositionQueries {
    /// Registers client `id` to be woken by the next answer or tick.
    pub fn wait(&self, id: u32, control: &Rc<ClientControl>) {
        self.readers.borrow_mut().insert(id, control.clone());
    }

    pub fn waiting(&self) -> usize {
        self.readers.borrow().len()
    }

    pub fn wake_readers(&self) {
        self.readers.take().values().for_each(|control| control.give(ClientSignal::Wake));
    }
}
