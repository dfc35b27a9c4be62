//! Reloads the configuration, passwords and certificates, on RELOAD, SIGHUP or a change of the cluster's
//! settings.

pub(crate) mod client_ca;
pub mod member;

use std::rc::Rc;

use crate::auth::secrets::SharedSecrets;
use crate::config::Config;
use crate::config::live::keep;
use crate::config::settings::schema::value::Value;
use crate::config::settings::schema::{self, order};
use crate::config::types::AuthKind;
use crate::reactor::Reactor;
use crate::server::tls::Connector;

const PASSWORDS: &str = "password files";

/// Reloads everything, or nothing if any file is invalid.
pub fn reload(reactor: &Rc<Reactor>) -> Result<(), String> {
    let outcome = apply(reactor);
    report(reactor, "configuration files", outcome.is_ok());
    outcome.inspect_err(|why| tracing::warn!(%why, "RELOAD failed; the configuration is unchanged"))
}

/// Reads the passwords again, but no pending edit of the configuration.
pub fn reload_passwords(reactor: &Rc<Reactor>) {
    let loaded = SharedSecrets::load(&reactor.config);
    report(reactor, PASSWORDS, loaded.is_ok());
    match loaded {
        Ok(common) => {
            reactor.threads.post_all(move |reactor| set_secrets(reactor, reactor.config.auth.kind, &common))
        }
        Err(why) => tracing::warn!(%why, "could not read the passwords; the previous ones stay in effect"),
    }
}

fn set_secrets(reactor: &Reactor, kind: AuthKind, common: &SharedSecrets) {
    let secrets = reactor.frontend.auth.secrets.borrow().with(kind, common.clone());
    *reactor.frontend.auth.secrets.borrow_mut() = Rc::new(secrets);
}

/// Records for `tanist status` whether these `files` are in effect.
fn report(reactor: &Reactor, files: &'static str, are_applied: bool) {
    reactor.threads.post(0, move |first| {
        let mut unusable = first.unusable_files.borrow_mut();
        if are_applied {
            unusable.remove(files);
        } else {
            unusable.insert(files);
        }
    });
}

fn apply(reactor: &Rc<Reactor>) -> Result<(), String> {
    let config = read_again(&reactor.config)?;
    let common = SharedSecrets::load(&config)?;
    let tls = config
        .tls
        .as_ref()
        .map(|tls| client_ca::reload(reactor, tls))
        .transpose()
        .map_err(|e| e.to_string())?;
    let connector = Connector::load(&config.server_tls)?;
    let config = keep(config)?;
    let here = move |reactor: &Rc<Reactor>| {
        set_secrets(reactor, config.auth.kind, &common);
        reactor.frontend.tls.borrow_mut().clone_from(&tls);
        reactor.pooler.set_fixed_tls(connector.clone());
        reactor.reconfigure(config);
    };
    here(reactor);
    report(reactor, PASSWORDS, true);
    reactor.threads.post_others(reactor.pooler.index, here);
    Ok(())
}

/// Reads the configuration again. Settings that require a restart keep their values, and are logged.
pub fn read_again(old: &Config) -> Result<Config, String> {
    let mut new = match &old.path {
        Some(path) => Config::load(path).map_err(|e| e.to_string())?,
        None => member::current().unwrap_or_else(|| Ok(old.clone()))?,
    };
    let stays = keep_fixed(old, &mut new);
    if !stays.is_empty() {
        tracing::warn!(
            settings = stays.join(", "),
            "these settings cannot be changed without restarting the proxy"
        );
    }
    Ok(new)
}

/// Reverts the settings that require a restart to their old values, and returns the keys of those that had
/// changed.
fn keep_fixed(old: &Config, new: &mut Config) -> Vec<&'static str> {
    let mut stays = Vec::new();
    for setting in schema::all() {
        let needs_restart = setting.restart.is_some_and(|holds| holds(old) || holds(new));
        if needs_restart && new.restore(&setting.key, old) {
            stays.push(setting.key.as_str());
        }
    }
    stays.sort_by_key(|key| order::rank(order::RESTART, key));
    stays
}
