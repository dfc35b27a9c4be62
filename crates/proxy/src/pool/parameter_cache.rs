//! Caches the ParameterStatus values for each set of startup settings, so that most logins need no server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use os::sync::Mutex;
use route::Settings;

/// The maximum number of cached sets of settings.
const SETTINGS_MAX: usize = 64;

/// The values of a server's ParameterStatus messages.
pub type ServerParameters = Arc<BTreeMap<String, String>>;

#[derive(Debug, Default)]
pub struct ParameterCache(Mutex<BTreeMap<Settings, (ServerParameters, Instant)>>);

impl ParameterCache {
    #[must_use]
    pub fn get(&self, settings: &Settings) -> Option<ServerParameters> {
        self.0.lock().get(settings).map(|(parameters, _)| parameters.clone())
    }

    pub fn learn(&self, settings: Arc<Settings>, reported: ServerParameters) {
        let mut all = self.0.lock();
        if all.len() >= SETTINGS_MAX {
            all.retain(|settings, _| settings.is_empty());
        }
        all.insert(Arc::unwrap_or_clone(settings), (reported, Instant::now()));
    }

    /// Clears the cache, so that the next client's login waits for a server connection.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Drops the entries from before a reload of the server's configuration, which happened `age` ago.
    pub fn note_reload(&self, age: Duration) {
        self.0.lock().retain(|_, (_, learned)| learned.elapsed() <= age);
    }

    /// Records the defaults that a new connection reports. If they have changed, all other entries are
    /// dropped.
    pub fn opened(&self, fresh: &ServerParameters) {
        if self.get(&Settings::new()).is_none_or(|known| known != *fresh) {
            self.clear();
            self.learn(Arc::default(), fresh.clone());
        }
    }
}
