//! Reports discarded commits for as long as their saved WAL exists.

use std::fs;

use cluster::CodedError;

use crate::layout::NodeDir;

/// The file in a directory of saved WAL that holds the notice.
pub const NOTICE_FILE: &str = "DISCARDED";

/// One warning for each directory of saved WAL that has commits which a client may have seen succeed.
pub fn notices(dir: &NodeDir) -> Vec<CodedError> {
    let mut notices = Vec::new();
    for entry in fs::read_dir(dir.lost()).into_iter().flatten().flatten() {
        let Ok(fact) = fs::read_to_string(entry.path().join(NOTICE_FILE)) else { continue };
        let (fact, path) = (fact.lines().next().unwrap_or_default(), entry.path());
        let remedy = "Examine the WAL with pg_waldump, then remove that directory";
        notices.push(CodedError::new("TAN0467", format!("{fact:.200} in {}. {remedy}", path.display())));
    }
    notices.sort();
    notices
}
