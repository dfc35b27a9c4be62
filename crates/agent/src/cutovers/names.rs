//! Lists the objects that a message is about.

use itertools::Itertools as _;

/// Some of the messages are part of every heartbeat.
const NAMES_MAX: usize = 10;

/// `None` if there are no names.
pub(super) fn list(names: impl IntoIterator<Item = impl std::fmt::Display>) -> Option<String> {
    let mut names = names.into_iter().peekable();
    names.peek()?;
    let first = names.by_ref().take(NAMES_MAX).join(", ");
    Some(match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    })
}
