//! How clients are welcomed: what a server of a pool reports of itself to those who log in with the same settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use os::sync::Mutex;
use route::Settings;

/// Settings of clients for which it is remembered how a server reports them.
const SETTINGS_MAX: usize = 64;

/// What a server reports of itself (ParameterStatus).
pub type ServerParameters = Arc<BTreeMap<String, String>>;

#[derive(Debug, Default)]
pub struct ParameterCache(Mutex<BTreeMap<Settings, ServerParameters>>);

impl ParameterCache {
    /// What clients with these settings are told, if one was in before.
    #[must_use]
    pub fn get(&self, settings: &Settings) -> Option<ServerParameters> {
        self.0.lock().get(settings).cloned()
    }

    /// A server reports this of itself, set up with these settings.
    pub fn learn(&self, settings: Arc<Settings>, reported: ServerParameters) {
        let mut all = self.0.lock();
        if all.len() >= SETTINGS_MAX {
            all.retain(|settings, _| settings.is_empty());
        }
        all.insert(Arc::unwrap_or_clone(settings), reported);
    }

    /// Forgets all greetings, so that the next client waits for a server connection.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// A fresh server reports this of itself. If it is another one, or was set up anew, the rest is to be asked
    /// for again.
    pub fn opened(&self, fresh: &ServerParameters) {
        if self.get(&Settings::new()).is_none_or(|known| known != *fresh) {
            self.clear();
            self.learn(Arc::default(), fresh.clone());
        }
    }
}
