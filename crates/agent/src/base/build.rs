//! This build's version and compatibility level.
//!
//! To test mixed versions without compiling twice, a debug build whose file is named `tanist-next` simulates
//! the next version. It supports one more level and adds an unknown field to its messages.

use std::sync::LazyLock;

use cluster::state::LEVEL;
use serde::Serialize;

pub const NEXT: &str = "tanist-next";
/// The initial buffer size for a message. It fits the primary's heartbeat report in a cluster of three.
const REPORT_BYTES: usize = 2048;

static IS_NEXT: LazyLock<bool> = LazyLock::new(|| {
    let own = os::IS_DEBUG_BUILD.then(std::env::current_exe);
    own.is_some_and(|path| path.is_ok_and(|p| p.file_name().is_some_and(|name| name == NEXT)))
});

/// The highest compatibility level that this build supports.
#[must_use]
pub fn level() -> u32 {
    LEVEL + u32::from(*IS_NEXT)
}

#[must_use]
pub fn version() -> String {
    let version = env!("CARGO_PKG_VERSION");
    if *IS_NEXT { format!("{version}-next") } else { version.to_string() }
}

/// Serializes a message to other agents.
#[must_use]
pub fn write(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(REPORT_BYTES);
    let written = if *IS_NEXT {
        let with_more = serde_json::to_value(message).map(|mut all| {
            all["since_the_next_level"] = serde_json::json!({ "of": [level()] });
            all
        });
        with_more.and_then(|all| serde_json::to_writer(&mut bytes, &all))
    } else {
        serde_json::to_writer(&mut bytes, message)
    };
    written.expect("serializing a value with string keys to memory cannot fail");
    bytes
}
