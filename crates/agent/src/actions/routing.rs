//! Publishes routes to the proxies, and waits for them to drain before a switchover.
//!
//! A change that affects routing is sent at once; lag updates go with the next keepalive. A switchover makes
//! the proxies hold their clients, then waits up to the grace period for running transactions. Clients are
//! not held while the switchover is being prepared, because that takes two checkpoints.

use std::sync::Arc;
use std::time::Duration;

use api::lease::{LeaseGrant, LeaseRequest};
use api::routes::{DrainAck, Handover, LocalStatus, Routes, routes};
use bytes::Bytes;
use cluster::{ClusterState, Term};
use failover::ControllerEvent;
use failover::lease::{Lease, RequestId};
use os::sync::Mutex;
use peers::Subscribers;
use peers::subscribers::{SubscriberLeaseRequest, SubscriberMap};
use tokio::time::timeout;

use crate::base::cluster_view::ClusterView;
use crate::base::snapshot::SharedSnapshot;

#[derive(Debug)]
pub struct RoutePublisher {
    view: ClusterView,
    shared: Arc<SharedSnapshot>,
    subscribers: Subscribers,
    published: Mutex<PublishedRoutes>,
}

#[derive(Debug, Default)]
struct PublishedRoutes {
    sent: Option<Routes>,
    /// The serialized routes.
    body: Bytes,
    /// The revision of the cluster settings that is included in the serialized routes.
    settings_since: u64,
    /// The term in which proxies must make clients wait for a switchover.
    holding: Option<Term>,
    quiesced: bool,
    resigned: Term,
}

/// Proxies hold their clients until this value is dropped.
#[derive(Debug)]
pub struct ClientHold(Arc<RoutePublisher>);

impl ClientHold {
    /// Tells the proxies that the only sessions left on the primary are those being moved to the next
    /// primary.
    pub fn announce_quiesced(&self) {
        self.0.published.lock().quiesced = true;
        self.0.publish();
    }
}

impl Drop for ClientHold {
    fn drop(&mut self) {
        self.0.published.lock().holding = None;
        self.0.publish();
    }
}

/// Whether the cluster state still calls for a switchover, a demotion or a cutover in `term`.
#[must_use]
pub fn is_handed_over(state: &ClusterState, term: Term) -> bool {
    state.leadership.term == term
        && (state.leadership.target.is_some() || state.is_demoting() || state.is_cutting_over())
}

/// The grace period of the pending switchover, or else of the next one.
pub(super) fn grace_ms(state: &ClusterState) -> u64 {
    state
        .leadership
        .target
        .as_ref()
        .and_then(|target| target.grace_ms)
        .unwrap_or(state.settings.switchover_grace_ms)
}

/// Where the proxies move sessions to, or `None` if they cannot, as in a restart, a restore or a demotion.
fn handover(state: &ClusterState, quiesced: bool) -> Option<Handover> {
    // A switchover that was requested during an upgrade's preparation takes precedence.
    let is_stopping = state.is_cutting_over() && state.leadership.target.is_none();
    let upgrade = state.cutover.as_ref().filter(|it| it.plan.purpose.is_upgrade() && is_stopping);
    let to = match upgrade {
        Some(upgrade) => &upgrade.plan.source.node,
        None => state.leadership.target.as_ref()?.to.as_ref().filter(|to| !state.is_led_by(to))?,
    };
    Some(Handover {
        target: state.members.get(to)?.addresses.postgres.clone(),
        grace_ms: grace_ms(state),
        restarts: upgrade.is_some(),
        quiesced,
    })
}

impl RoutePublisher {
    #[must_use]
    pub fn new(view: ClusterView, shared: Arc<SharedSnapshot>, subscribers: Subscribers) -> Self {
        Self { view, shared, subscribers, published: Mutex::default() }
    }

    /// Publishes the routes that follow from the current cluster state and reports.
    pub fn publish(&self) {
        let mut published = self.published.lock();
        let (state, snapshot) = (self.view.state(), self.shared.snapshot());
        let own = LocalStatus {
            resigned: published.resigned,
            handing_over: published.holding == Some(state.leadership.term),
        };
        let mut now = routes(&state, &snapshot.reports, &self.view.me(), own);
        if own.handing_over && now.handing_over {
            now.handover = handover(&state, published.quiesced);
        }
        if snapshot.etcd.as_ref().is_some_and(|etcd| etcd.trouble.is_none()) {
            now.has_quorum = Some(true);
        }
        let new_settings =
            std::mem::replace(&mut published.settings_since, state.settings_since) != state.settings_since;
        let urgent = new_settings || published.sent.as_ref().is_none_or(|sent| !sent.has_same_routing(&now));
        if new_settings || published.sent.as_ref() != Some(&now) {
            published.body = Bytes::from(api::hba::announce(&now, &state));
        }
        self.subscribers.publish(published.body.clone(), urgent);
        published.sent = Some(now);
    }

    /// Makes the proxies hold their clients in `term` until the result is dropped.
    #[must_use]
    pub fn hold(self: &Arc<Self>, term: Term) -> ClientHold {
        // Drain acknowledgments of an earlier attempt no longer count.
        self.subscribers.clear_drained();
        self.published.lock().quiesced = false;
        self.published.lock().holding = Some(term);
        self.publish();
        ClientHold(self.clone())
    }

    /// Waits until no subscriber has a transaction running in `term`, or until the grace period ends.
    pub async fn drain(&self, term: Term) {
        let mut present = self.subscribers.present();
        let all = |present: &SubscriberMap| present.values().all(|s| is_drained(s.drained.as_ref(), term));
        let grace = Duration::from_millis(grace_ms(&self.view.state()));
        let waited = timeout(grace, present.wait_for(all)).await.is_ok();
        if !waited {
            let late = present.borrow().values().filter(|s| !is_drained(s.drained.as_ref(), term)).count();
            tracing::warn!(%term, late, "some proxies did not drain in time; terminating their transactions");
        }
    }

    pub fn grant_lease(&self, lease: Lease) {
        let valid_ms = u64::try_from(lease.valid.as_millis()).unwrap_or(u64::MAX);
        let given = LeaseGrant { seq: lease.ticket.seq, term: lease.term.0, valid_ms };
        self.subscribers.give_lease(lease.ticket.from, Bytes::from(given.to_bytes()));
    }

    /// Records that the local server has stopped accepting writes in `term`. If routing waited for the next
    /// report, held clients could resume on that server.
    pub fn resigned(&self, term: Term) {
        let mut published = self.published.lock();
        published.resigned = published.resigned.max(term);
    }
}

/// Parses a proxy's lease request into a controller event.
#[must_use]
pub fn lease_request_event(message: &SubscriberLeaseRequest) -> Option<ControllerEvent> {
    let ask = LeaseRequest::from_bytes(&message.body)?;
    Some(ControllerEvent::LeaseRequested(RequestId { from: message.from, seq: ask.seq }))
}

fn is_drained(message: Option<&Bytes>, term: Term) -> bool {
    message.and_then(|body| DrainAck::from_bytes(body)).is_some_and(|d| d.term == term.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::command::{Kind, Member, MemberState};
    use cluster::state::{Leadership, Phase, Switchover};
    use cluster::{MemberId, NodeId};

    /// The publisher of n1, which is the primary in term 4 and has a pending switchover.
    fn leader() -> Arc<RoutePublisher> {
        let me = NodeId::new("n1").expect("a valid name");
        let member = Member {
            incarnation: 1,
            raft_id: 1,
            nonce: 1,
            kind: Kind::Data,
            state: MemberState::Voter,
            ..Member::default()
        };
        let leadership = Leadership {
            term: Term(4),
            phase: Phase::Open,
            leader: Some(MemberId::new(me.clone(), 1)),
            target: Some(Switchover { to: None, at_ms: None, asked_ms: 0, grace_ms: None }),
            ..Leadership::default()
        };
        let members = [(me.clone(), member)].into();
        let view = ClusterView::new(me);
        view.set(Arc::new(ClusterState { members, leadership, ..ClusterState::default() }));
        Arc::new(RoutePublisher::new(view, Arc::default(), Subscribers::default()))
    }

    fn sent(routing: &RoutePublisher) -> (bool, bool) {
        routing.publish();
        let published = routing.published.lock();
        let sent = published.sent.as_ref().expect("routes were published");
        (sent.leader.is_some(), sent.handing_over)
    }

    #[test]
    fn switchover_holds_clients_and_never_routes_to_a_primary_that_stepped_down() {
        let routing = leader();
        assert_eq!(sent(&routing), (true, false), "the switchover has not started");
        let hold = routing.hold(Term(4));
        assert_eq!(sent(&routing), (true, true));
        drop(hold);
        assert_eq!(sent(&routing), (true, false), "it failed before the shutdown");
        let hold = routing.hold(Term(4));
        routing.resigned(Term(4));
        drop(hold);
        assert_eq!(sent(&routing), (false, false));
    }

    #[test]
    fn canceled_switchover_releases_held_clients() {
        let routing = leader();
        let _hold = routing.hold(Term(4));
        let mut state = ClusterState::clone(&routing.view.state());
        assert!(is_handed_over(&state, Term(4)) && !is_handed_over(&state, Term(3)));
        state.leadership.target = None;
        assert!(!is_handed_over(&state, Term(4)));
        routing.view.set(Arc::new(state));
        assert_eq!(sent(&routing), (true, false));
    }

    #[tokio::test]
    async fn drain_without_proxies_returns_immediately() {
        let routing = leader();
        let at_once = tokio::select! {
            biased;
            () = routing.drain(Term(4)) => true,
            () = std::future::ready(()) => false,
        };
        assert!(at_once);
    }

    #[test]
    fn drain_acknowledgment_for_another_term_is_ignored() {
        let body = |term| Bytes::from(DrainAck { term }.to_bytes());
        assert!(is_drained(Some(&body(4)), Term(4)));
        assert!(!is_drained(Some(&body(3)), Term(4)) && !is_drained(None, Term(4)));
        assert!(!is_drained(Some(&Bytes::new()), Term(4)));
    }
}
