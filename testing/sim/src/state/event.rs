//! Everything that can be put on the event queue.

use std::rc::Rc;

use cluster::Term;
use cluster::command::Change;
use cluster::report::Report;
use failover::Event;
use route::lease::Given;
use route::routes::Routes;

use crate::base::clock::Us;
use crate::base::network::At;
use crate::base::wal::Record;

/// Something that is due.
#[derive(Debug)]
pub enum SimEvent {
    /// An agent's word reaches another agent.
    Word(At, Rc<Report>),
    /// An agent's loop wakes up.
    Turn(At, u64),
    /// An agent looks at its own server.
    Probe(At, u64),
    /// An agent's look at the leader's server has an answer.
    Alive(At, u32),
    /// A guard looks at its clock.
    Guard(At, u64),
    /// An agent keeps the deadline of a guard that stands still.
    SecondHand(At, u32),
    /// A guard starts an agent.
    AgentStarts(At, u32),
    /// An action goes on.
    ActionStep(At, u32, u32),
    /// Something for the agent's process of that life.
    Tell(At, u32, Box<Event>),
    /// News of the store reaches a node.
    Learn(At),
    /// The store commits a command, or does not.
    Commit(At, u32, Box<Change>),
    /// A linearizable read of the store, begun then, is answered with the term that it saw.
    Read(At, u32, Us, Term),
    /// A server that was asked to shut down goes on with it, whoever asked.
    ShutDown(At, u32),
    /// A server that starts is ready.
    Ready(At, u32),
    /// A standby tries to stream.
    Receive(At, u32),
    /// The startup process reads its settings again.
    StartupReloads(At, u32),
    /// The checkpointer does.
    CheckpointerReloads(At, u32),
    /// A walsender does.
    SenderReloads(u64),
    /// The postmaster has signalled this walsender.
    SenderSignalled(u64),
    /// The postmaster has signalled all its children.
    Signalled(At, u32),
    /// WAL reaches a walreceiver.
    Chunk {
        /// Of which stream.
        id: u64,
        /// The place of its first record.
        from: usize,
        /// The records.
        chunk: Vec<Record>,
        /// How often it was held up.
        tries: u32,
    },
    /// A walreceiver's fsync is done.
    Received(u64, usize),
    /// A reply reaches a walsender.
    Reply {
        /// Of which stream.
        id: u64,
        /// Records flushed.
        count: usize,
        /// How often it was held up.
        tries: u32,
    },
    /// A receiver's regular status.
    Status(u64),
    /// A walsender is over.
    SenderEnds(u64),
    /// A walreceiver learns that its stream is over.
    ReceiverEnds(At, u64),
    /// A primary's fsync is done.
    Flushed(At, u32, usize),
    /// Sessions that outlived their postmaster come to an end.
    Orphans(At, u32, Vec<crate::base::server::Waiter>),
    /// A client does its next operation.
    Client(usize),
    /// A client has waited long enough.
    ClientTimeout(usize, u64),
    /// A member of the store's group looks at its clock.
    RaftTick(At, u32),
    /// Something from one member of the group to another.
    RaftWord(At, Box<consensus::Message>),
    /// What a member wrote is on disk.
    RaftWritten(At, u32),
    /// An agent submits to the group.
    RaftSubmit(At, u32, Box<Change>),
    /// Somebody else asks the group, through that agent.
    RaftPassOn(At, u32, Box<cluster::command::Command>),
    /// An agent reads from the group.
    RaftRead(At, u32),
    /// Something before the servers.
    Front(Box<crate::state::event::FrontEvent>),
    /// A fault that lasts, begun after so many calms, is over.
    FaultEnd(u32, Box<crate::state::event::FaultEnd>),
}

/// What is due at the front.
#[derive(Debug)]
pub enum FrontEvent {
    /// An agent says again where clients may go.
    KeepAlive(At),
    /// It reaches that proxy.
    Routes(usize, At, Rc<Routes>),
    /// A proxy looks at its clock.
    Tick(usize),
    /// "No transaction of mine runs in this term", or not any more, reaches an agent.
    Drained(usize, At, Option<Term>),
    /// A proxy asks for its next lease.
    LeaseTick(usize),
    /// That reaches an agent.
    LeaseAsked(usize, At, u64),
    /// The answer reaches the proxy.
    LeaseGiven(usize, Given),
    /// An application goes on with its operation of that number.
    App(usize, u64),
    /// An application cancels what its operation of that number waits for.
    Cancels(usize, u64),
    /// Bytes for a server may have arrived.
    Up(u64),
    /// Bytes for a proxy may have.
    Down(u64),
    /// A login is over, or takes longer.
    LoggedIn(u64, u32),
    /// A backend looks at what it has to do.
    Work(u64),
    /// A cancel reaches a server, and its connection is closed again.
    Cancel(u64),
    /// The proxy sees that.
    CancelDone(u64),
    /// The fate of an application's transaction is asked for again.
    LookAgain(usize),
}

/// A fault that lasts, and ends.
#[derive(Clone, Debug)]
pub enum FaultEnd {
    /// The agent waited for its disk and goes on.
    AgentGoesOn(At, u32),
    /// A stopped agent is continued.
    Agent(At),
    /// Stopped processes of the server of that life are continued.
    Processes(At, u32),
    /// A stopped guard is continued.
    Guard(At),
    /// A host gets its power back.
    Power(At),
    /// A paused host runs again.
    Host(At),
    /// A link that was cut works again.
    Link(At, At),
    /// A port can be reached again from that host.
    Port(At, At),
    /// A link flaps once more, so often.
    Flap(At, At, u32),
    /// A guard that died is started again, and its agent with it.
    Restart(At, u32),
    /// A rogue asks for that.
    Rogue(u64),
    /// There is room again.
    Room(At),
    /// The link between a proxy and a server works again.
    ProxyLink(usize, At),
    /// A proxy hears agents again.
    ProxyHears(usize),
}
