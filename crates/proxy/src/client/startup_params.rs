//! The startup parameters that the proxy interprets itself.
//!
//! The routing target comes from `tanist.target`, otherwise from the suffix of the database name, and
//! otherwise from the port. One port can therefore serve all targets.

use route::Settings;
use route::read_after::READ_AFTER;
use route::reader::FRESH_READS;

use crate::auth::LoginError;
use crate::config::target::Target;

/// The prefix that is reserved for the proxy's settings.
pub const PREFIX: &str = "tanist.";
/// The startup parameter that selects the routing target: `write`, `read` or `any`.
pub const TARGET: &str = "tanist.target";
/// The startup parameter that turns heartbeats `on` or `off`. It does not start with `tanist.`, because older
/// proxies reject unknown parameters with that prefix.
pub const HEARTBEAT: &str = "tanist_proxy.heartbeat";

/// Validates and reads a Boolean parameter.
pub fn switch(settings: &Settings, name: &str) -> Result<Option<bool>, LoginError> {
    let Some(value) = settings.get(name) else { return Ok(None) };
    match route::settings::parse_bool(value) {
        None => Err(invalid(name, value, "Available values: on, off.")),
        choice => Ok(choice),
    }
}

/// Validates the `tanist.*` settings, and removes and returns `tanist.target`.
pub fn take(settings: &mut Settings) -> Result<Option<Target>, LoginError> {
    if let Some(lsn) = settings.get(READ_AFTER) {
        route::read_after::position(lsn).ok_or_else(|| {
            invalid(READ_AFTER, lsn, "The value must be an LSN, as returned by SHOW tanist.lsn.")
        })?;
    }
    switch(settings, FRESH_READS)?;
    let target = settings.remove(TARGET);
    let unknown =
        settings.keys().find(|name| name.starts_with(PREFIX) && *name != READ_AFTER && *name != FRESH_READS);
    if let Some(name) = unknown {
        // PostgreSQL's message for a reserved prefix (`assignable_custom_variable_name` in guc.c).
        let message =
            format!("invalid configuration parameter name \"{name}\": \"tanist\" is a reserved prefix");
        return Err(LoginError::Rejected("42602", message));
    }
    let unknown = |text: &str| invalid(TARGET, text, "Available values: write, read, any.");
    target.map(|text| text.parse().map_err(|_| unknown(&text))).transpose()
}

fn invalid(name: &str, value: &str, hint: &str) -> LoginError {
    LoginError::Rejected("22023", format!("invalid value for parameter \"{name}\": \"{value}\". {hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_parameters_select_the_target_and_are_validated() {
        let said = |pairs: &[(&str, &str)]| {
            let mut settings: Settings = pairs.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect();
            let taken = take(&mut settings).map_err(|denied| match denied {
                LoginError::Rejected(code, message) => format!("{code} {message}"),
                other => format!("{other:?}"),
            });
            (taken, settings.keys().cloned().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(said(&[("a", "1")]), (Ok(None), "a".to_string()));
        for (is, target) in [("write", Target::Primary), ("READ", Target::Replica), ("any", Target::Any)] {
            assert_eq!(said(&[("a", "1"), (TARGET, is)]), (Ok(Some(target)), "a".to_string()));
        }
        for (name, value, code) in [
            (TARGET, "standby", "22023"),
            (TARGET, "", "22023"),
            ("tanist.targets", "read", "42602"),
            (READ_AFTER, "yesterday", "22023"),
            (FRESH_READS, "very", "22023"),
        ] {
            let refused = said(&[(name, value)]).0.expect_err(name);
            assert!(refused.starts_with(code) && refused.contains(name), "{refused}");
        }
        assert_eq!(said(&[(READ_AFTER, "0/16B3748")]), (Ok(None), READ_AFTER.to_string()));
    }
}
