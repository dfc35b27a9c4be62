//! Chooses the server for each transaction of a client of the read port.
//!
//! A reader stays on its standby, so that it never goes back in time and needs no additional round trip. Everything
//! else is a search for a standby that has replayed some WAL position, with the primary as the last resort:
//!
//! | Occasion | Position |
//! |---|---|
//! | A fresh read | the primary's, after the request has arrived |
//! | A move to another standby | that of the previous server, or else the primary's, after the last read |
//! | `tanist.read_after` | given by the client |

mod positions;
mod search;

use alloc::boxed::Box;
use core::time::Duration;

use cluster::Time;

pub use self::positions::{Instance, Position, Positions};
use self::search::{Progress, Purpose, Search};

/// The startup parameter or setting that turns fresh reads on.
pub const FRESH_READS: &str = "tanist.fresh_reads";

/// Reads a value of [`FRESH_READS`]. PostgreSQL accepts any text, so everything but a spelling of `off` turns them on.
#[must_use]
pub fn fresh_reads(value: &str) -> Option<bool> {
    if value.is_empty() { None } else { Some(crate::settings::parse_bool(value) != Some(false)) }
}

/// What a proxy knows about the servers of one pool.
pub trait Servers {
    type Id: Clone + Ord;

    fn now(&self) -> Time;
    fn term(&self) -> u64;
    fn primary(&self) -> Option<&Self::Id>;
    /// Since when there has been no primary. A standby cluster never has one.
    fn primary_lost_at(&self) -> Time;
    /// Whether no later primary can exist. The call also makes the proxy request leases.
    fn has_lease(&self) -> bool;
    /// The servers on which the pool may start transactions.
    fn candidates(&self) -> &[Self::Id];
    /// Whether a server is a candidate, and the pool can connect to it.
    fn is_eligible(&self, server: &Self::Id) -> bool;
    /// Whether a server is worth a query, even if it is no candidate.
    fn is_reachable(&self, server: &Self::Id) -> bool;
    /// Whether a standby's WAL is known to be a prefix of the primary's. Otherwise its position proves nothing.
    fn follows(&self, server: &Self::Id) -> bool;
    /// Whether an address may lead to several servers, as that of a load balancer does.
    fn may_be_shared(&self) -> bool;
    /// Among the standbys that could answer, the one with the lowest rank is chosen.
    fn rank(&self, server: &Self::Id) -> impl Ord;
}

/// What one transaction needs.
#[derive(Clone, Debug)]
pub struct Request<S> {
    /// It must see every commit that was acknowledged before it arrived.
    pub is_fresh: bool,
    pub read_after: Option<u64>,
    pub binding: Binding,
    pub preference: Option<Preference<S>>,
    /// How long to wait for replay if the primary may as well answer.
    pub short_wait: Duration,
    /// How long to wait for replay otherwise.
    pub long_wait: Duration,
}

/// How a client is tied to its server connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binding {
    /// It gets one for each transaction.
    None,
    /// It will keep the one that it gets now.
    Session,
    /// It already has one, and cannot leave it.
    Pinned,
}

/// A server to which the client should move if that is possible.
#[derive(Clone, Debug)]
pub enum Preference<S> {
    /// It has less load than the client's standby.
    LessLoaded(S),
    /// It has exported a snapshot, which no other server can import.
    Exporter(S),
}

/// What the caller must do for the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<S> {
    /// Run the queries that [`Positions`] wants, and call again after an answer or a tick.
    Wait,
    /// Get a connection to any candidate.
    Any,
    /// Get a connection to this server.
    Use(S),
    /// Get a connection to the primary.
    Primary(Reason),
    /// The standby is too far behind. The client must get an error, unless the primary may answer.
    Late,
    /// No server can be shown to have what the client has already seen, so it must be disconnected.
    Stranded,
}

/// Why the primary answers a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Reason {
    /// No standby has caught up in time.
    Lag,
    /// No standby is eligible.
    NoStandby,
    /// The primary's position could not be determined.
    NoPosition,
    /// The client keeps its server for the whole session.
    SessionMode,
}

/// Where a client has read last.
#[derive(Clone, Debug)]
enum Home<S> {
    Nowhere,
    Standby(S, Instance),
    Primary,
    /// On a standby that has restarted since, and may replay from an earlier point.
    Lost,
}

/// The connections that the current request may use. `None` leaves only the primary.
#[derive(Clone, Debug)]
enum Permit<S> {
    None,
    Any,
    /// To the client's standby.
    Home,
    Instance(S, Instance),
}

/// The routing state of one client.
#[derive(Debug)]
pub struct Reader<S> {
    home: Home<S>,
    permit: Permit<S>,
    search: Option<Box<Search<S>>>,
    /// How often in a row a connection has led to another instance than expected.
    surprises: u8,
}

/// After this many, the address probably belongs to a load balancer.
const SURPRISES_MAX: u8 = 3;

impl<S> Default for Reader<S> {
    fn default() -> Self {
        Self { home: Home::Nowhere, permit: Permit::None, search: None, surprises: 0 }
    }
}

impl<S: Clone + Ord> Reader<S> {
    /// The standby on which the client has read last.
    #[must_use]
    pub fn standby(&self) -> Option<&S> {
        match &self.home {
            Home::Standby(server, _) => Some(server),
            Home::Nowhere | Home::Primary | Home::Lost => None,
        }
    }

    /// Decides about a request that has arrived. After [`Step::Wait`], continue with [`Reader::resume`].
    #[inline]
    pub fn begin(
        &mut self,
        mut request: Request<S>,
        servers: &impl Servers<Id = S>,
        positions: &mut Positions<S>,
    ) -> Step<S> {
        self.search = None;
        request.preference.take_if(|preference| {
            let server = preference.server();
            let is_possible = servers.is_eligible(server) || servers.primary() == Some(server);
            // A necessary move has its own rules, which include a check of the primary.
            let is_forced =
                matches!(preference, Preference::LessLoaded(_)) && self.eligible_standby(servers).is_none();
            !is_possible
                || is_forced
                || request.binding == Binding::Pinned
                || !request.is_fresh && self.standby() == Some(server)
        });
        let is_plain = !request.is_fresh && request.read_after.is_none() && request.preference.is_none();
        if is_plain && let Some(server) = self.eligible_standby(servers).cloned() {
            self.permit = Permit::Home;
            return Step::Use(server);
        }
        self.plan(request, servers, positions)
    }

    /// Continues the search that [`Reader::begin`] has started.
    pub fn resume(&mut self, servers: &impl Servers<Id = S>, positions: &mut Positions<S>) -> Step<S> {
        let Some(mut search) = self.search.take() else { return Step::Primary(Reason::NoPosition) };
        match search.step(servers, positions) {
            Progress::Waiting => {
                self.search = Some(search);
                Step::Wait
            }
            Progress::Found(server, instance) => {
                let has_restarted = matches!(&self.home, Home::Standby(_, known) if *known != instance);
                if search.purpose == Purpose::Stay && has_restarted {
                    self.home = Home::Lost;
                    return self.begin(search.request, servers, positions);
                }
                self.permit = Permit::Instance(server.clone(), instance);
                Step::Use(server)
            }
            Progress::Failed(reason) => match search.purpose {
                Purpose::Balance | Purpose::Import if !search.request.is_fresh => {
                    self.begin(Request { preference: None, ..search.request }, servers, positions)
                }
                _ if reason == Reason::NoStandby => Step::Primary(reason),
                Purpose::Pinned => Step::Late,
                Purpose::Leave if servers.primary().is_none() => Step::Stranded,
                Purpose::Stay | Purpose::Leave
                    if search.request.read_after.is_some() && reason == Reason::Lag =>
                {
                    Step::Late
                }
                _ => Step::Primary(reason),
            },
        }
    }

    /// Whether the request may run on this connection to a standby. If not, call [`Reader::begin`] again.
    #[inline]
    pub fn admit_standby(
        &mut self,
        server: &S,
        instance: Instance,
        servers: &impl Servers<Id = S>,
        positions: &mut Positions<S>,
    ) -> bool {
        let expected = match (&self.permit, &self.home) {
            (Permit::Any, _) => instance,
            (Permit::Home, Home::Standby(home, known)) if home == server => {
                if *known == instance || servers.may_be_shared() {
                    self.surprises = 0;
                    return true;
                }
                self.home = Home::Lost;
                return false;
            }
            (Permit::Instance(permitted, known), _) if permitted == server => *known,
            (Permit::None | Permit::Home | Permit::Instance(..), _) => return false,
        };
        if instance != expected {
            positions.forget(server);
            self.surprises += 1;
            return false;
        }
        self.home = Home::Standby(server.clone(), instance);
        self.surprises = 0;
        true
    }

    /// Whether the request may run on this connection to a primary. If not, call [`Reader::begin`] again.
    #[must_use]
    pub fn permits_primary(&self, server: &S) -> bool {
        match &self.permit {
            Permit::None | Permit::Any => true,
            Permit::Home => self.standby() == Some(server),
            Permit::Instance(permitted, _) => permitted == server,
        }
    }

    /// Records that the request runs on the primary.
    pub fn admit_primary(&mut self) {
        (self.home, self.permit) = (Home::Primary, Permit::None);
        self.surprises = 0;
    }

    #[inline]
    fn eligible_standby(&self, servers: &impl Servers<Id = S>) -> Option<&S> {
        self.standby().filter(|server| servers.is_eligible(server))
    }

    fn plan(
        &mut self,
        request: Request<S>,
        servers: &impl Servers<Id = S>,
        positions: &mut Positions<S>,
    ) -> Step<S> {
        self.permit = Permit::None;
        let preferred = request.preference.as_ref().map(Preference::server);
        if preferred.is_some() && preferred == servers.primary() {
            return self.start(Purpose::Leave, request, servers, positions);
        }
        if matches!(self.home, Home::Nowhere) && !request.is_fresh && request.read_after.is_none() {
            self.permit = Permit::Any;
            return preferred.cloned().map_or(Step::Any, Step::Use);
        }
        if request.is_fresh && request.binding == Binding::Session {
            return Step::Primary(Reason::SessionMode);
        }
        if self.surprises >= SURPRISES_MAX {
            return Step::Primary(Reason::NoPosition);
        }
        let purpose = self.purpose(&request, servers);
        if purpose == Purpose::Return && servers.primary().is_some_and(|primary| servers.is_eligible(primary))
        {
            return Step::Primary(Reason::NoStandby);
        }
        self.start(purpose, request, servers, positions)
    }

    fn start(
        &mut self,
        purpose: Purpose,
        request: Request<S>,
        servers: &impl Servers<Id = S>,
        positions: &mut Positions<S>,
    ) -> Step<S> {
        self.search = Some(Box::new(Search::new(purpose, request, self.home.clone(), servers, positions)));
        self.resume(servers, positions)
    }

    fn purpose(&self, request: &Request<S>, servers: &impl Servers<Id = S>) -> Purpose {
        match &request.preference {
            Some(Preference::Exporter(_)) => Purpose::Import,
            Some(Preference::LessLoaded(_)) => Purpose::Balance,
            None if request.binding == Binding::Pinned => Purpose::Pinned,
            None if request.is_fresh => Purpose::Fresh,
            None if self.eligible_standby(servers).is_some() => Purpose::Stay,
            None if matches!(self.home, Home::Primary) && servers.primary().is_some() => Purpose::Return,
            None => Purpose::Leave,
        }
    }
}

impl<S> Preference<S> {
    fn server(&self) -> &S {
        let (Self::LessLoaded(server) | Self::Exporter(server)) = self;
        server
    }
}
