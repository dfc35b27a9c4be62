//! Searches all interleavings of an administrator, client logins and server logins, within small budgets.
//!
//! The model assumes that verifier lookups are current, and that a pool notices a lost connection before it completes
//! its next login. It does not judge a client that meets a connection which is older than its role: the proxy's catalog
//! check closes those. A pool's first direct login is atomic, because PostgreSQL has the same race without a proxy.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use cluster::Time;
use route::login::{
    ClientLogin, Identity, LostConnections, PoolLogin, Refusal, RoleProof, RoleVerdict, Route, Verification,
};

const SERVER: &str = "server";

#[derive(Clone, Hash)]
enum Stage {
    /// The client has authenticated against a verifier that was read at this time.
    Authenticating(Time),
    Connected(ClientLogin<u8>),
    Disconnected,
}

#[derive(Clone, Hash)]
struct Client {
    role: u32,
    password: u8,
    is_put_out: bool,
    stage: Stage,
}

/// A server login. The server checks the password in the first step, and looks up the role in the second.
#[derive(Clone, Hash)]
struct Attempt {
    begun: Time,
    route: Route,
    reached: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    ChangePassword,
    ReplaceRole,
    Terminate,
    Arrive,
    Client(usize),
    Login(usize),
}

#[derive(Clone, Default, Hash)]
struct World {
    /// The rule for the proxy's address has another method.
    is_blocked: bool,
    now: Time,
    role: u32,
    password: u8,
    changes_left: u8,
    logins_left: u8,
    has_connected: bool,
    pool: PoolLogin<u8, ()>,
    lost: LostConnections,
    terminated: Time,
    attempts: [Option<Attempt>; 2],
    connection: Option<(u32, Arc<RoleProof<u8>>)>,
    clients: Vec<Client>,
}

impl World {
    /// Only server logins advance the clock. All other events between two of them share a time, and so commute.
    fn tick(&mut self) -> Time {
        self.now = self.now + Duration::from_millis(2);
        self.now - Duration::from_millis(1)
    }

    fn take(&mut self, step: Step) -> Result<(), &'static str> {
        match step {
            Step::ChangePassword | Step::ReplaceRole if self.changes_left > 0 => {
                (self.changes_left, self.password) = (self.changes_left - 1, self.password + 1);
                self.role += u32::from(matches!(step, Step::ReplaceRole));
            }
            Step::Terminate if self.connection.take().is_some() => {
                self.lost.note(SERVER, self.now, 1);
                self.clients
                    .iter_mut()
                    .for_each(|client| client.is_put_out |= client.password != self.password);
            }
            Step::Arrive if self.clients.len() < 2 => {
                let stage = Stage::Authenticating(self.now);
                self.clients.push(Client {
                    role: self.role,
                    password: self.password,
                    is_put_out: false,
                    stage,
                });
            }
            Step::Client(index) if index < self.clients.len() => return self.advance_client(index),
            Step::Login(index) => self.attempts[index] = self.advance_login(self.attempts[index].clone()),
            _ => {}
        }
        Ok(())
    }

    fn advance_client(&mut self, index: usize) -> Result<(), &'static str> {
        let Client { role, password, is_put_out, stage } = self.clients[index].clone();
        self.clients[index].stage = match (stage, self.connection.clone()) {
            (Stage::Authenticating(began), _) if self.pool.admits(Some(&password), Verification::Rules) => {
                self.pool.present(password, Verification::Rules, self.now);
                Stage::Connected(ClientLogin::new(Identity::Secret(password), began))
            }
            (Stage::Authenticating(_), _) => Stage::Disconnected,
            (Stage::Connected(mut login), Some((_, proof)))
                if login.needs_recheck(self.terminated, Some(&proof)) =>
            {
                login.rechecked(self.now);
                if password == self.password { Stage::Connected(login) } else { Stage::Disconnected }
            }
            (Stage::Connected(mut login), Some((reached, proof))) if reached >= role => {
                match login.may_use(&proof) {
                    true if reached != role => return Err("a client reached another role"),
                    true if is_put_out => return Err("a client that was put out came back"),
                    true => Stage::Connected(login),
                    false if self.role == 0 => return Err("a password change disconnected a client"),
                    false => Stage::Disconnected,
                }
            }
            (stage, _) => stage,
        };
        Ok(())
    }

    fn advance_login(&mut self, attempt: Option<Attempt>) -> Option<Attempt> {
        let Some(Attempt { begun, route, reached }) = attempt else {
            let mut route = self.pool.first_route(self.now);
            if route == Route::Direct && self.is_blocked {
                route = self.pool.next_route(route, Refusal::OtherMethod)?;
            } else if route == Route::Direct && self.pool.secret() != Some(&self.password) {
                route = self.pool.next_route(route, Refusal::WrongPassword)?;
            }
            self.logins_left = self.logins_left.checked_sub(1)?;
            let attempt = Some(Attempt { begun: self.tick(), route, reached: None });
            return if route == Route::Direct && !self.has_connected {
                self.advance_login(attempt)
            } else {
                attempt
            };
        };
        let Some(oid) = reached else {
            self.pool.logged_in(route, begun);
            return Some(Attempt { begun, route, reached: Some(self.role) });
        };
        let now = self.tick();
        let mut verdict = self.pool.reached(oid, route, begun, now);
        if let RoleVerdict::Verify(secret) = verdict {
            verdict = self.pool.verified(oid, secret == self.password, begun, now);
        }
        if let RoleVerdict::Accept(proof) = verdict {
            if self.lost.logged_in(SERVER, now.0, now) {
                self.terminated = now;
            }
            (self.connection, self.has_connected) = (Some((oid, proof)), true);
        }
        None
    }
}

/// Visits every state that `world` leads to, and returns whether one has a connection to a new role.
fn search(world: &World, trace: &mut Vec<Step>, seen: &mut HashSet<u64>) -> bool {
    use Step::{Arrive, ChangePassword, Client, Login, ReplaceRole, Terminate};
    let mut has_new_role = matches!(world.connection, Some((1.., _)));
    for step in [ChangePassword, ReplaceRole, Terminate, Arrive, Client(0), Client(1), Login(0), Login(1)] {
        let mut next = world.clone();
        trace.push(step);
        next.take(step).unwrap_or_else(|why| panic!("{why}: {trace:?}"));
        next.attempts.sort_by_key(|attempt| attempt.as_ref().map(|attempt| attempt.begun));
        if seen.insert(seen.hasher().hash_one(&next)) {
            has_new_role |= search(&next, trace, seen);
        }
        trace.pop();
    }
    has_new_role
}

#[test]
fn clients_reach_only_their_own_role_and_stay_out_once_put_out() {
    for is_blocked in [false, true] {
        for (changes_left, logins_left) in [(1, 3), (2, 2)] {
            let (first, mut seen) =
                (World { is_blocked, changes_left, logins_left, ..World::default() }, HashSet::new());
            assert!(search(&first, &mut Vec::new(), &mut seen));
            println!("{} states", seen.len());
        }
    }
}

#[test]
fn a_restart_of_the_server_is_no_termination() {
    let (mut lost, seconds) = (LostConnections::default(), Duration::from_secs);
    for (uptime, is_terminated) in [(5, false), (50, true)] {
        lost.note(SERVER, Time(seconds(10)), 1);
        assert_eq!(lost.logged_in(SERVER, seconds(uptime), Time(seconds(20))), is_terminated);
    }
    for (term, is_terminated) in [(2, false), (1, true)] {
        lost.note(SERVER, Time(seconds(10)), 1);
        assert_eq!(lost.refused(SERVER, term), is_terminated);
    }
    assert!(!lost.refused(SERVER, 1));
}

#[test]
fn a_pool_without_passwords_admits_only_clients_with_the_current_verifier() {
    let (mut pool, now) = (PoolLogin::<u8, ()>::default(), Time::default());
    assert!(pool.present(1, Verification::Rules, now) && pool.present(2, Verification::Rules, now));
    assert!(pool.admits(None, Verification::None));
    pool.delegate(None, None, now);
    assert_eq!(
        [None, Some(&1), Some(&2)].map(|shown| pool.admits(shown, Verification::Rules)),
        [false, false, true]
    );
    assert!(!pool.admits(Some(&2), Verification::None));
}

#[test]
fn a_login_with_a_former_password_is_not_relayed() {
    let (mut pool, now) = (PoolLogin::<char, ()>::default(), Time::default());
    for (secret, is_outdated, relays) in [
        ('a', false, true),
        ('a', false, true),
        ('a', true, false),
        ('a', false, false),
        ('b', false, true),
        ('c', false, true),
        ('b', false, false),
    ] {
        if is_outdated {
            pool.logged_in(Route::Outdated, now);
        }
        pool.present(secret, Verification::Verifier, now);
        assert_eq!(
            pool.next_route(Route::Direct, Refusal::WrongPassword).is_some(),
            relays,
            "{secret} {is_outdated}"
        );
    }
}
