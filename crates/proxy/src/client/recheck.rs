//! Disconnects a client that could not log in again, after backends of its pool were terminated.

use std::rc::Rc;

use tokio::time::timeout;

use super::Client;
use crate::auth::{AuthRequest, LoginError, recheck};
use crate::net::origin::Origin;
use crate::pool::Pool;
use crate::pool::waiter::Waiter;
use crate::server::ConnectError;
use crate::server::credential::now;

impl Client {
    /// Checks the client's login again, and then waits for a connection of its pool.
    #[cold]
    pub(super) fn recheck(&self) -> Rc<Waiter> {
        let (ctx, pool, admission) = (self.ctx.clone(), self.pool.clone(), self.admission.clone());
        let forwarded = self.info.addresses.0.filter(|_| self.info.is_from_balancer);
        let (began, origin) = (now(), Origin::of(self.socket.stream(), forwarded, None));
        let chain = self.socket.stream().client_certificates();
        let certificate = ctx.tls.borrow().as_ref().map_or(Ok(()), |tls| tls.verify_again(chain));
        let check = async move {
            let key = &pool.key;
            let request =
                AuthRequest { origin: &origin, user: &key.user, database: &key.database, target: key.target };
            certificate.map_err(|why| put_out(&pool, &origin, "28000", &why.to_string()))?;
            match timeout(ctx.config.hold.timeout, recheck::check(&ctx.auth, request, &admission.evidence))
                .await
            {
                Ok(Ok(())) => admission.login.borrow_mut().rechecked(began),
                Ok(Err(LoginError::Rejected(code, why))) if code != "57P03" => {
                    return Err(put_out(&pool, &origin, code, &why));
                }
                Ok(Err(_)) | Err(_) => {
                    let message =
                        format!("TAN0852: could not check the login of user \"{}\" again", key.user);
                    return Err(ConnectError::transient("57P03", message));
                }
            }
            pool.get().await
        };
        let waiter = Waiter::new(&self.control);
        let own = waiter.clone();
        tokio::task::spawn_local(async move {
            match check.await {
                Ok(server) if own.is_abandoned.get() => server.slot.pool.clone().give_back(server),
                result => own.give(result),
            }
        });
        waiter
    }
}

fn put_out(pool: &Pool, origin: &Origin, code: &str, why: &str) -> ConnectError {
    let (from, user, database) = (origin.host_label(), &pool.key.user, &pool.key.database);
    tracing::info!(target: "proxy::auth", %from, user, database, why, "login is no longer valid");
    let message = format!("TAN0858: the login of user \"{user}\" is no longer valid: {why}");
    ConnectError::fatal(code, message)
}
