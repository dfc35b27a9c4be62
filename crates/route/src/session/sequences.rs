//! Tells the pool whether a client may ask for `lastval` or `currval` next, which only its last connection knows.

use wire::frame::Header;
use wire::front::{self, BindNames, Parse};

use super::Session;
use crate::sql::{self, StatementKind};

/// A new client may be one that asks, until it has inserted in this many transactions without asking.
const TRIAL_INSERTS: u8 = 3;

/// What a client has done since it got its server connection, and before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SequenceUse {
    /// It has inserted rows, and has not asked for a value since.
    pub has_inserted: bool,
    /// It has asked for the value of an earlier transaction.
    pub has_read_earlier: bool,
    pub interest: Interest,
}

/// Whether a client asks for values after its transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    /// It has inserted this many times, and has not asked.
    Unknown(u8),
    Asks,
    Absent,
}

impl Default for Interest {
    fn default() -> Self {
        Self::Unknown(0)
    }
}

/// Whether a request after an insert asks for its value, or leads up to that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowUp {
    /// It calls `lastval` or `currval`, or removes a prepared statement, as PDO does first.
    Likely,
    Possible,
    No,
}

impl SequenceUse {
    pub(super) fn note_read(&mut self) {
        self.has_read_earlier |= !self.has_inserted;
        self.has_inserted = false;
    }
}

impl Session {
    /// Call this when the server connection is released.
    #[inline]
    pub fn take_sequence_use(&mut self) -> SequenceUse {
        let SequenceUse { has_inserted, has_read_earlier, interest } = self.sequences;
        let interest = match interest {
            _ if has_read_earlier => Interest::Asks,
            Interest::Unknown(TRIAL_INSERTS) if has_inserted => Interest::Absent,
            Interest::Unknown(inserts) if has_inserted => Interest::Unknown(inserts + 1),
            unchanged => unchanged,
        };
        self.sequences = SequenceUse { interest, ..SequenceUse::default() };
        SequenceUse { has_inserted, has_read_earlier, interest }
    }

    /// Examines the request at the beginning of `buf`.
    #[must_use]
    pub fn follows_up_on_insert(&self, buf: &[u8]) -> FollowUp {
        let Ok(Some(header)) = Header::read(buf) else { return FollowUp::No };
        let Some(body) = header.body(buf) else { return FollowUp::No };
        let traits = match header.tag {
            front::QUERY => body.strip_suffix(b"\0").map(sql::classify),
            front::PARSE => Parse::read(body).map(|parse| sql::classify(parse.text)),
            front::BIND => {
                BindNames::read(body).and_then(|names| Some(self.statements.get(names.statement)?.traits))
            }
            front::CLOSE | front::DESCRIBE => return FollowUp::Likely,
            _ => return FollowUp::Possible,
        };
        let Some(traits) = traits else { return FollowUp::No };
        let begins_work =
            traits.is_multi_statement || matches!(traits.verb, StatementKind::Write | StatementKind::Begin);
        if traits.reads_sequence || traits.verb == StatementKind::Deallocate && !begins_work {
            FollowUp::Likely
        } else if begins_work {
            FollowUp::No
        } else {
            FollowUp::Possible
        }
    }
}
