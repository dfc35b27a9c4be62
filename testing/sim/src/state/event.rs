//! Everything that can be put on the event queue.

use std::rc::Rc;

use cluster::Term;
use cluster::command::Change;
use cluster::report::Report;
use failover::ControllerEvent;
use route::lease::LeaseGrant;
use route::routes::Routes;

use crate::base::clock::Micros;
use crate::base::network::HostIndex;
use crate::base::wal::Record;

/// Something that is due.
#[derive(Debug)]
pub enum SimEvent {
    /// An agent's word reaches another agent.
    Word(HostIndex, Rc<Report>),
    /// An agent's loop wakes up.
    Turn(HostIndex, u64),
    /// An agent looks at its own server.
    Probe(HostIndex, u64),
    /// An agent's look at the leader's server has an answer.
    Alive(HostIndex, u32),
    /// A guard looks at its clock.
    Guard(HostIndex, u64),
    /// An agent keeps the deadline of a guard that stands still.
    SecondHand(HostIndex, u32),
    /// A guard starts an agent.
    AgentStarts(HostIndex, u32),
    /// An action goes on.
    ActionStep(HostIndex, u32, u32),
    /// Something for the agent's process of that life.
    Tell(HostIndex, u32, Box<ControllerEvent>),
    /// News of the store reaches a node.
    Learn(HostIndex),
    /// The store commits a command, or does not.
    Commit(HostIndex, u32, Box<Change>),
    /// A linearizable read of the store, begun then, is answered with the term that it saw.
    Read(HostIndex, u32, Micros, Term),
    /// A server that was asked to shut down goes on with it, whoever asked.
    ShutDown(HostIndex, u32),
    /// A server that starts is ready.
    Ready(HostIndex, u32),
    /// A standby tries to stream.
    Receive(HostIndex, u32),
    /// The startup process reads its settings again.
    StartupReloads(HostIndex, u32),
    /// The checkpointer does.
    CheckpointerReloads(HostIndex, u32),
    /// A walsender does.
    SenderReloads(u64),
    /// The postmaster has signalled this walsender.
    SenderSignalled(u64),
    /// The postmaster has signalled all its children.
    Signalled(HostIndex, u32),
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
    ReceiverEnds(HostIndex, u64),
    /// A primary's fsync is done.
    Flushed(HostIndex, u32, usize),
    /// Sessions that outlived their postmaster come to an end.
    Orphans(HostIndex, u32, Vec<crate::base::server::CommitWaiter>),
    /// A client does its next operation.
    Client(usize),
    /// A client has waited long enough.
    ClientTimeout(usize, u64),
    /// A member of the store's group looks at its clock.
    RaftTick(HostIndex, u32),
    /// Something from one member of the group to another.
    RaftWord(HostIndex, Box<consensus::Message>),
    /// What a member wrote is on disk.
    RaftWritten(HostIndex, u32),
    /// An agent submits to the group.
    RaftSubmit(HostIndex, u32, Box<Change>),
    /// Somebody else asks the group, through that agent.
    RaftPassOn(HostIndex, u32, Box<cluster::command::Command>),
    /// An agent reads from the group.
    RaftRead(HostIndex, u32),
    /// Something before the servers.
    Front(Box<crate::state::event::FrontEvent>),
    /// A fault that lasts, begun after so many calms, is over.
    FaultEnd(u32, Box<crate::state::event::FaultEnd>),
}

/// What is due at the front.
#[derive(Debug)]
pub enum FrontEvent {
    /// An agent says again where clients may go.
    KeepAlive(HostIndex),
    /// It reaches that proxy.
    Routes(usize, HostIndex, Rc<Routes>),
    /// A proxy looks at its clock.
    Tick(usize),
    /// "No transaction of mine runs in this term", or not any more, reaches an agent.
    Drained(usize, HostIndex, Option<Term>),
    /// A proxy asks for its next lease.
    LeaseTick(usize),
    /// That reaches an agent.
    LeaseAsked(usize, HostIndex, u64),
    /// The answer reaches the proxy.
    LeaseGiven(usize, LeaseGrant),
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
    AgentGoesOn(HostIndex, u32),
    /// A stopped agent is continued.
    Agent(HostIndex),
    /// Stopped processes of the server of that life are continued.
    Processes(HostIndex, u32),
    /// A stopped guard is continued.
    Guard(HostIndex),
    /// A host gets its power back.
    Power(HostIndex),
    /// A paused host runs again.
    Host(HostIndex),
    /// A link that was cut works again.
    Link(HostIndex, HostIndex),
    /// A port can be reached again from that host.
    Port(HostIndex, HostIndex),
    /// A link flaps once more, so often.
    Flap(HostIndex, HostIndex, u32),
    /// A guard that died is started again, and its agent with it.
    Restart(HostIndex, u32),
    /// A rogue asks for that.
    Rogue(u64),
    /// There is room again.
    Room(HostIndex),
    /// The link between a proxy and a server works again.
    ProxyLink(usize, HostIndex),
    /// A proxy hears agents again.
    ProxyHears(usize),
}
