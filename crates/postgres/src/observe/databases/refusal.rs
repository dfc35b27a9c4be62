//! Tells a login that fails because of this copy or host from one that fails for the moment.

use crate::error::Error;

/// The SQLSTATE of a database that does not exist, and of one whose directory is missing.
pub(super) const NO_DATABASE: &str = "3D000";
/// Limits a message, because heartbeats carry it.
const MESSAGE_CHARS_MAX: usize = 200;

/// The outcome of the recent logins to one database.
#[derive(Debug, Default)]
pub(super) enum Refusal {
    #[default]
    None,
    /// One failure proves nothing, because a standby replays the removal of a database's files before the commit.
    Suspected,
    Confirmed(String),
    /// The login crashed the server, so it must rarely be repeated.
    Crashed(String),
}

impl Refusal {
    /// Records the error of a login and its queries, or their success.
    pub(super) fn record(&mut self, error: Option<&Error>) {
        let Some(error) = error else {
            *self = Self::None;
            return;
        };
        *self = match (damage(error), &*self) {
            (Some(message), _) if message.contains("critical system index") => Self::Crashed(message),
            (Some(_), Self::None) => Self::Suspected,
            (Some(message), _) => Self::Confirmed(message),
            (None, Self::Suspected) => Self::None,
            // An error that may pass neither proves nor disproves damage.
            (None, _) => return,
        };
    }

    pub(super) fn message(&self) -> Option<&str> {
        match self {
            Self::None | Self::Suspected => None,
            Self::Confirmed(message) | Self::Crashed(message) => Some(message),
        }
    }
}

/// The server's message, if it points to damaged files or a missing locale. Class XX has internal errors and
/// corruption, and class 58 I/O errors. Other errors count if they name a file of the database, unless the host is
/// short of a resource (class 53).
fn damage(error: &Error) -> Option<String> {
    let Error::Sql { sqlstate, message, .. } = error else { return None };
    if sqlstate == NO_DATABASE {
        // The server says that the database does not exist, and gives the true cause only as a detail.
        return Some("the directory of the database is missing".into());
    }
    let names_file = ["base/", "global/", "pg_tblspc/"].iter().any(|directory| message.contains(directory));
    let is_damage = match sqlstate.get(..2)? {
        "XX" | "58" => true,
        "53" => false,
        _ => names_file,
    };
    if !is_damage {
        return None;
    }
    Some(message.chars().take(MESSAGE_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(sqlstate: &str, message: &str) -> Error {
        Error::Sql { what: "accept a connection", sqlstate: sqlstate.into(), message: message.into() }
    }

    fn is_refused_after(results: &[Option<&Error>]) -> bool {
        let mut refusal = Refusal::default();
        results.iter().for_each(|result| refusal.record(*result));
        refusal.message().is_some()
    }

    #[test]
    fn only_repeated_damage_counts_and_only_a_login_clears_it() {
        let passing = [
            error("53300", "sorry, too many clients already"),
            error("53000", "could not open file \"base/5/1259\": Too many open files"),
            error("55000", "database \"shop\" is not currently accepting connections"),
            error("57P01", "terminating connection due to administrator command"),
            error("42501", "permission denied for database \"shop\""),
            Error::NotReady("the database system is starting up".into()),
            Error::Hung { what: "accept a connection", limit: crate::sql::CONNECT_LIMIT },
        ];
        let lasting = [
            error("XX000", "database locale is incompatible with operating system"),
            error("58P01", "could not open file \"global/pg_filenode.map\": No such file or directory"),
            error("42501", "could not access directory \"base/16384\": Permission denied"),
            error("22023", "\"base/16384\" is not a valid data directory"),
            error("3D000", "database \"shop\" does not exist"),
        ];
        for damage in lasting.iter().map(Some) {
            assert!(is_refused_after(&[damage, damage]), "{damage:?}");
            assert!(!is_refused_after(&[damage]) && !is_refused_after(&[damage, damage, None]));
            for other in passing.iter().map(Some) {
                assert!(!is_refused_after(&[other, other]), "{other:?}");
                assert!(is_refused_after(&[damage, damage, other]));
            }
        }
        assert!(is_refused_after(&[Some(&error("XX000", "could not open critical system index 2662"))]));
    }
}
