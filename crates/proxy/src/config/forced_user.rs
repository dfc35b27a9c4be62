//! Databases whose clients are all one user at the servers, whoever they are themselves: so they share one pool.
//!
//! They prove to the proxy who they are as ever; what they show is not used at the
//! server. That user's password stands in the configuration, or in `auth.file`.

use std::fs::File;

use super::Config;
use super::file_mode::{NOT_OWNER, open_to};

/// Whether whoever may read an open file with this configuration may know what is in it.
///
/// # Errors
/// What to do about it.
pub fn check_file(config: &Config, file: &File) -> Result<(), String> {
    let has_password = config.databases.iter().any(|d| d.password.is_some());
    match open_to(file, NOT_OWNER).map_err(|e| e.to_string())? {
        Some(mode) if has_password => {
            Err(format!("the file contains a password but has mode {mode}: change its mode to 0600"))
        }
        Some(_) | None => Ok(()),
    }
}

/// What can't be of a database's user.
pub fn check(config: &Config) -> Result<(), String> {
    match config.databases.iter().find(|d| d.password.is_some() && d.user.is_none()) {
        Some(d) => Err(format!("database \"{}\" has a password but no user", d.name)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_never_shown() {
        let config = Config::for_test("[[database]]\nname = \"a\"\nuser = \"app\"\npassword = \"hush\"\n");
        let shown = format!("{:?}", config.expect("it is right"));
        assert!(!shown.contains("hush") && shown.contains("(a password)"));
    }

    #[test]
    fn a_password_is_somebodys() {
        let said = Config::for_test("[[database]]\nname = \"a\"\npassword = \"hush\"\n").expect_err("whose?");
        assert!(said.contains("no user"), "{said}");
    }
}
