//! The scenario syntax: one command or expectation per line. `#` starts a comment.
//!
//! ```text
//! seed 7                                  randomize timing with this seed
//! cluster n1 n2 n3 durability quorum      declare hosts; also 'witness w [wal]', 'acks 2', 'no_failover n3'
//! weather 1ms 3ms loss 10 twice 5 stray 5 link delay and jitter; lost, duplicated and late reports per mille
//! store lost 20 late 30 slow 40           lost replies, late state updates and slow reloads per mille
//! store raft                              run the real Raft code once the cluster exists
//! lead n1                                 bootstrap on n1 and wait until the cluster is healthy
//! late 3 tail                             or start in term 3, with unacknowledged WAL on a former primary
//! load 6 60ms                             start 6 clients that pause up to 60 ms between operations
//! write w1                                write on the primary and wait for the acknowledgment
//! write w1 on n1 | try w1                 write on n1, or on the primary if there is one, without waiting
//! when promote:6 n2 kill it               inject a fault just before this step of n2's action
//! switchover [n2] | failover [n2] [losing n1,n3] | pause | resume | reinit n2 | remove n2 | add n4
//! durability quorum | durability quorum-relaxed | durability async | acks 2
//! restart [n1 n2] [leader-first] [anyway] | maintenance n2 on | maintenance n2 off | reload
//! detection 5000 [lease 1000]             set failure_detection_ms, and timing.grant_ms
//! tag n3 zone=b upstream=n2 no_sync       set tags; also no_failover, no_vote and delay_s=5
//! zones on                                make commits wait for a standby in another zone
//! maybe switchover n2                     run an operator command and ignore any failure
//! forfeit w1                              allow the loss of this write
//! crowd                                   add members until one is rejected
//! wait 500ms
//! expect term 2 leader n2|n3 within 1500ms
//! expect leader n1 within 5s | expect term 1 for 2s | expect no leader for 2s
//! expect durable w1 | expect unacked w2 | expect acked w2 within 2s | expect serving within 5s
//! expect rule n2 n3 within 5s             the synchronous standbys; also 'all' or 'nobody'
//! expect voter n1 within 5s
//! expect upstream n3 n2 within 20s        n3 streams from n2
//! expect refused TAN0118 | expect refused "text" | expect accepted | expect said "text"
//! expect history "text"
//! expect restarted within 20s             the rolling restart has ended
//! expect no-switchover within 20s         no switchover is scheduled or being prepared
//! rehearse kill leader within 9s          inject a lasting fault and require writes after this time
//! end                                     stop the clients and run the final invariant checks
//! ```
//! Each file in `fault` describes its own lines, such as `kill n1 postmaster` or `cut n1 > n2 for 2s`.
//! `fault/front.rs` has those for proxies and applications.

use std::time::Duration;

use cluster::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScenarioLine {
    /// The line number, starting at 1.
    pub number: usize,
    pub words: Vec<String>,
}

impl ScenarioLine {
    /// The word at index `i`, or an empty string.
    #[must_use]
    pub fn word(&self, i: usize) -> &str {
        self.words.get(i).map_or("", String::as_str)
    }

    /// The word after `key`.
    #[must_use]
    pub fn after(&self, key: &str) -> Option<&str> {
        let at = self.words.iter().position(|w| w == key)?;
        self.words.get(at + 1).map(String::as_str)
    }

    /// Parses the word at index `i` as a node name.
    pub fn node(&self, i: usize) -> Result<NodeId, String> {
        NodeId::new(self.word(i)).map_err(|e| e.to_string())
    }

    /// Parses the duration after `key`, if the line contains `key`.
    pub fn span(&self, key: &str) -> Result<Option<Duration>, String> {
        self.after(key).map(span).transpose()
    }
}

/// Parses a duration such as `500ms` or `5s`.
pub fn span(text: &str) -> Result<Duration, String> {
    let bad = || format!("invalid duration '{text}': use a form such as 500ms or 5s");
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).ok_or_else(bad)?);
    let n: u64 = digits.parse().map_err(|_| bad())?;
    match unit {
        "ms" => Ok(Duration::from_millis(n)),
        "s" => Ok(Duration::from_secs(n)),
        _ => Err(bad()),
    }
}

/// Splits a scenario into lines of words; a quoted phrase is one word.
#[must_use]
pub fn parse(text: &str) -> Vec<ScenarioLine> {
    let lines = text.lines().enumerate().map(|(i, l)| (i + 1, l.split('#').next().unwrap_or("")));
    let full = lines.map(|(number, l)| ScenarioLine { number, words: split(l) });
    full.filter(|l| !l.words.is_empty()).collect()
}

fn split(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (i, part) in line.split('"').enumerate() {
        if i % 2 == 1 {
            words.push(part.to_string());
        } else {
            words.extend(part.split_whitespace().map(str::to_string));
        }
    }
    words
}
