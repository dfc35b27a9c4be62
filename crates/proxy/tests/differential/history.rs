//! Tracks the parts of a connection's history on which step scheduling and the allowed differences depend.
//! They come from the direct run alone, never from what the proxy does.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::Reply;
use crate::workload::{Action, Message, Request};

/// Text that may pin a server connection, and the statements after which that pin must have ended. A successful
/// `DISCARD ALL` ends all of them.
const PINS: &[(&str, &[&str])] = &[
    ("LISTEN news", &["UNLISTEN news", "UNLISTEN *"]),
    ("WITH HOLD", &["CLOSE c", "CLOSE ALL"]),
    ("advisory_lock", &["SELECT pg_advisory_unlock_all()"]),
    ("lib.claim", &["SELECT pg_advisory_unlock_all()", "SELECT lib.release()"]),
    ("lib.subscribe", &["UNLISTEN news", "UNLISTEN *"]),
    ("PREPARE q", &["DEALLOCATE q", "DEALLOCATE ALL"]),
    ("TEMP", &["DROP TABLE scratch", "DISCARD TEMP"]),
    ("pg_temp", &["DROP TABLE scratch", "DISCARD TEMP"]),
    ("SET SESSION AUTHORIZATION", &["RESET SESSION AUTHORIZATION"]),
    // These statements exceed what the proxy can track: too many settings, a computed setting name, and SQL
    // text above 1 MB.
    ("SET many.", &[]),
    ("lib.hide", &[]),
    ("<<1100000*", &[]),
    // In SJIS the proxy cannot tell where this string ends.
    ("E'表'", &[]),
];

/// Text that may change a setting on which parse analysis depends.
const CHANGES_SETTINGS: &[&str] = &["SET ", "set_config", "DISCARD ALL", "lib.move_to", "lib.look_in"];
pub const RESETS: &[&str] = &["RESET ", "TO DEFAULT", "DISCARD ALL"];
const ENDS_TRANSACTION: &[&str] = &["COMMIT", "ROLLBACK", "END", "ABORT"];
const DRAWS_NUMBER: &[&str] = &["nextval", "next_id", "INSERT INTO orders"];

#[derive(Clone, Default)]
pub struct History {
    pub startup: Vec<String>,
    /// The statements that the latest step parsed or ran, in order.
    pub texts: Vec<String>,
    /// The statements in `texts` that were parsed before a possible change of settings.
    pub stale: Vec<String>,
    /// The latest step used an unnamed statement from before a Sync, and a table or setting may have changed since.
    pub stale_unnamed: bool,
    /// Like `stale_unnamed`, for any prepared statement.
    pub stale_any: bool,
    /// Whether the open transaction has sent Describe for a statement prepared in an earlier step. Parsing
    /// that statement again locks its tables.
    pub described_in_block: bool,
    /// The latest step ran in a transaction that had already called `nextval`, directly or indirectly.
    pub drew_in_transaction: bool,
    pub has_reset_in_block: bool,
    /// The first SQLSTATE of the open transaction from a step that used an outdated prepared statement.
    pub stale_error: Option<String>,
    drew: bool,
    in_transaction: bool,
    /// The open transaction has changed settings, so its end may change them again.
    settings_pending: bool,
    pins: BTreeSet<&'static str>,
    prepared: BTreeMap<String, PreparedStatement>,
}

#[derive(Clone, Default)]
struct PreparedStatement {
    text: String,
    settings_changed: bool,
    tables_changed: bool,
}

impl History {
    /// Whether the proxy may keep a server connection for this client between steps.
    pub fn holds_server(&self) -> bool {
        self.in_transaction || !self.pins.is_empty()
    }

    /// Records that some client may have changed the definition of a table.
    pub fn tables_changed(&mut self) {
        self.prepared.values_mut().for_each(|prepared| prepared.tables_changed = true);
    }

    pub fn record(&mut self, action: &Action, replies: &[Reply]) {
        if let Action::Connect(parameters) = action {
            *self = History { startup: parameters.clone(), ..History::default() };
        }
        (self.texts, self.stale, self.stale_unnamed) = (Vec::new(), Vec::new(), false);
        self.stale_any = false;
        let mut answers = replies.split_inclusive(|reply| matches!(reply, Reply::Ready(_)));
        for request in action.requests() {
            self.record_request(request, answers.next().unwrap_or_default());
        }
        let failed = replies.iter().any(|reply| matches!(reply, Reply::Error { .. }));
        let was_idle = !self.in_transaction;
        if was_idle {
            self.stale_error = None;
        }
        for reply in replies {
            if self.stale_any
                && let Reply::Error { code, .. } = reply
            {
                self.stale_error.get_or_insert_with(|| code.clone());
            }
        }
        self.in_transaction = status(replies).is_some_and(|status| status != 'I');
        self.described_in_block &= self.in_transaction;
        let simple = matches!(action.requests(), [Request::Simple(statements)] if statements.len() == 1);
        if simple && was_idle && !failed {
            let text = self.texts[0].as_str();
            let ended = PINS.iter().filter(|(_, ends)| text == "DISCARD ALL" || ends.contains(&text));
            for (pin, _) in ended {
                self.pins.remove(pin);
            }
        }
        let any = |words| self.texts.iter().any(|text| has_any(text, words));
        self.has_reset_in_block |= any(RESETS) && (!was_idle || any(&["BEGIN", "START TRANSACTION"]));
        self.drew_in_transaction = self.drew && !any(ENDS_TRANSACTION);
        let drew = self.drew || simple && !failed && any(DRAWS_NUMBER);
        self.drew = drew && self.in_transaction && !any(ENDS_TRANSACTION);
        if self.settings_pending && (failed || !self.in_transaction) {
            self.settings_changed();
            self.settings_pending = self.in_transaction;
        }
    }

    fn record_request(&mut self, request: &Request, replies: &[Reply]) {
        let messages = match request {
            Request::Simple(statements) => return statements.iter().for_each(|text| self.record_text(text)),
            Request::Extended(messages) => messages,
        };
        let mut parsed = replies.iter().filter(|reply| **reply == Reply::ParseComplete);
        for message in messages {
            if let Message::Parse { name, text } = message {
                self.record_pins(text);
                self.texts.push(text.clone());
                if parsed.next().is_some() {
                    self.prepared.insert(
                        name.clone(),
                        PreparedStatement { text: text.clone(), ..PreparedStatement::default() },
                    );
                }
            } else if let Message::Bind { name, .. } | Message::DescribeStatement(name) = message
                && let Some(prepared) = self.prepared.get(name).cloned()
            {
                let stale = prepared.settings_changed || prepared.tables_changed;
                self.stale_any |= stale;
                self.stale_unnamed |= stale && name.is_empty();
                self.described_in_block |=
                    matches!(message, Message::DescribeStatement(_)) && !self.texts.contains(&prepared.text);
                self.stale.extend(prepared.settings_changed.then(|| prepared.text.clone()));
                self.record_text(&prepared.text);
            }
        }
    }

    fn record_text(&mut self, text: &str) {
        self.record_pins(text);
        let changes = has_any(text, CHANGES_SETTINGS) && !text.starts_with("UPDATE");
        if changes || self.settings_pending && has_any(text, ENDS_TRANSACTION) {
            self.settings_pending = true;
            self.settings_changed();
        }
        self.texts.push(text.to_string());
    }

    fn record_pins(&mut self, text: &str) {
        self.pins.extend(PINS.iter().map(|(pin, _)| *pin).filter(|pin| text.contains(pin)));
    }

    fn settings_changed(&mut self) {
        self.prepared.values_mut().for_each(|prepared| prepared.settings_changed = true);
    }
}

/// The transaction status after these replies.
pub fn status(replies: &[Reply]) -> Option<char> {
    replies.iter().rev().find_map(|reply| if let Reply::Ready(status) = reply { Some(*status) } else { None })
}

pub fn has_any(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.contains(word))
}
