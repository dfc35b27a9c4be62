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

/// A timed event. A `u32` after the host is the generation of the process that the event is for.
#[derive(Debug)]
pub enum SimEvent {
    /// A report arrives at an agent.
    Report(HostIndex, Rc<Report>),
    /// An agent's loop wakes up.
    Turn(HostIndex, u64),
    /// An agent probes its own server.
    Probe(HostIndex, u64),
    /// The primary's server answers an agent's probe.
    Alive(HostIndex, u32),
    /// A guard checks its deadlines.
    Guard(HostIndex, u64),
    /// An agent enforces the deadline of a frozen guard.
    AgentDeadline(HostIndex, u32),
    /// A guard starts an agent.
    AgentStarts(HostIndex, u32),
    ActionStep(HostIndex, u32, u32),
    /// An event arrives at an agent's controller.
    Deliver(HostIndex, u32, Box<ControllerEvent>),
    /// The latest cluster state arrives at an agent.
    StateUpdate(HostIndex),
    /// A command arrives at the store.
    Commit(HostIndex, u32, Box<Change>),
    /// A linearizable read completes, with its start time and the term that it saw.
    Read(HostIndex, u32, Micros, Term),
    /// A fast shutdown continues, even without the agent.
    ShutDown(HostIndex, u32),
    /// A server completes its startup.
    Ready(HostIndex, u32),
    /// A standby tries to stream.
    Receive(HostIndex, u32),
    /// The delay of a standby has passed.
    Replay(HostIndex),
    StartupReloads(HostIndex, u32),
    CheckpointerReloads(HostIndex, u32),
    SenderReloads(u64),
    SenderSignalled(u64),
    Signalled(HostIndex, u32),
    /// WAL reaches a walreceiver.
    Chunk {
        id: u64,
        /// The index of the first record.
        from: usize,
        chunk: Vec<Record>,
        /// The number of retransmissions.
        tries: u32,
    },
    /// A walreceiver's fsync is done.
    Received(u64, usize),
    /// A reply reaches a walsender.
    Reply {
        id: u64,
        /// The number of flushed records.
        count: usize,
        /// The number of retransmissions.
        tries: u32,
    },
    /// A walreceiver's periodic status update is due.
    Status(u64),
    SenderEnds(u64),
    /// A walreceiver learns that its stream is over.
    ReceiverEnds(HostIndex, u64),
    /// A primary's fsync is done.
    Flushed(HostIndex, u32, usize),
    /// Sessions that outlived their postmaster come to an end.
    Orphans(HostIndex, u32, Vec<crate::base::server::CommitWaiter>),
    /// A client does its next operation.
    Client(usize),
    ClientTimeout(usize, u64),
    RaftTick(HostIndex, u32),
    RaftMessage(HostIndex, Box<consensus::Message>),
    /// A Raft log write is flushed.
    RaftWritten(HostIndex, u32),
    RaftSubmit(HostIndex, u32, Box<Change>),
    /// An operator submits a command to the Raft group through this agent.
    RaftPassOn(HostIndex, u32, Box<cluster::command::Command>),
    RaftRead(HostIndex, u32),
    /// An event of the proxies or their applications.
    Front(Box<crate::state::event::FrontEvent>),
    /// A fault's duration has passed. The number is `World::calms` when the fault began, so that the event
    /// can be ignored after a `calm` command.
    FaultEnd(u32, Box<crate::state::event::FaultEnd>),
}

/// An event of the proxies or their applications.
#[derive(Debug)]
pub enum FrontEvent {
    /// An agent resends its unchanged routes to the proxies.
    KeepAlive(HostIndex),
    /// An agent's routes arrive at a proxy.
    Routes(usize, HostIndex, Rc<Routes>),
    Tick(usize),
    /// An agent learns that a proxy has drained in the given term. `None` means that the proxy has resumed.
    Drained(usize, HostIndex, Option<Term>),
    /// A proxy asks for its next lease.
    LeaseTick(usize),
    /// A lease request arrives at an agent.
    LeaseRequested(usize, HostIndex, u64),
    /// A lease arrives at a proxy.
    LeaseGiven(usize, LeaseGrant),
    /// A proxy's clients of the read port take their next step.
    ReadTick(usize),
    /// An application sends its next request.
    App(usize, u64),
    /// An application cancels the request with this number.
    Cancels(usize, u64),
    /// Packets are due at the server.
    Up(u64),
    /// Packets from a server arrive at the proxy.
    Down(u64),
    /// A login completes or is retried.
    LoggedIn(u64, u32),
    /// A backend processes its input.
    Work(u64),
    /// A cancel request arrives at a server.
    Cancel(u64),
    /// The proxy sees the connection of a cancel request close.
    CancelDone(u64),
    /// A proxy retries the resolution of an in-doubt commit.
    RetryResolution(usize),
}

/// The delayed end, or next stage, of a fault.
#[derive(Clone, Debug)]
pub enum FaultEnd {
    /// An agent that was blocked on its disk resumes.
    AgentResumes(HostIndex, u32),
    /// A stopped agent is continued.
    Agent(HostIndex),
    /// Stopped server processes resume.
    Processes(HostIndex, u32),
    /// A stopped guard is continued.
    Guard(HostIndex),
    /// A host gets its power back.
    Power(HostIndex),
    /// A paused host runs again.
    Host(HostIndex),
    /// A link that was cut works again.
    Link(HostIndex, HostIndex),
    /// The first host can reach PostgreSQL on the second again.
    Port(HostIndex, HostIndex),
    /// A flapping link toggles, with this many toggles left.
    Flap(HostIndex, HostIndex, u32),
    /// A guard that died is started again, and its agent with it.
    Restart(HostIndex, u32),
    /// Random commands are submitted from this seed.
    Rogue(u64),
    /// A full disk has free space again.
    DiskFull(HostIndex),
    /// The link between a proxy and a server works again.
    ProxyLink(usize, HostIndex),
    /// A proxy can reach the agents again.
    ProxyReconnects(usize),
}
