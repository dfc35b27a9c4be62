//! A workload: the steps of several clients in the order in which they run, and its printed form.

use std::fmt;

use serde::{Deserialize, Serialize};

pub const CLIENTS: usize = 3;

#[derive(Clone, Debug, PartialEq)]
pub struct Workload {
    /// All clients log in as this user, so they share one pool.
    pub user: String,
    pub steps: Vec<Step>,
}

/// One client acts and reads all replies before the next step begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    pub client: usize,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Disconnects if connected, then connects with these `name=value` startup parameters.
    Connect(Vec<String>),
    /// Sends the requests as one pipeline.
    Send(Vec<Request>),
    /// Runs `COPY items FROM STDIN`, ended by CopyFail if `fail` is set.
    CopyIn { extended: bool, rows: String, fail: bool },
    /// Sends a request that sleeps, and cancels it.
    Cancel(Request),
    /// Sends a request that sleeps, and ends it with `pg_terminate_backend`.
    Terminate(Request),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// One Query message with these statements.
    Simple(Vec<String>),
    /// These messages and a Sync.
    Extended(Vec<Message>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Message {
    Parse {
        name: String,
        text: String,
    },
    Bind {
        portal: String,
        name: String,
        values: Vec<String>,
        binary: bool,
    },
    DescribeStatement(String),
    DescribePortal(String),
    Execute {
        portal: String,
        rows: u32,
    },
    CloseStatement(String),
    ClosePortal(String),
    /// The client waits for the replies so far before it sends more.
    Flush,
}

impl Action {
    pub fn requests(&self) -> &[Request] {
        match self {
            Action::Send(requests) => requests,
            Action::Cancel(request) | Action::Terminate(request) => std::slice::from_ref(request),
            Action::Connect(_) | Action::CopyIn { .. } => &[],
        }
    }
}

impl Request {
    /// Runs one statement as the unnamed statement and portal.
    pub fn unnamed(text: &str) -> Request {
        Request::Extended(vec![
            Message::Parse { name: String::new(), text: text.to_string() },
            Message::Bind { portal: String::new(), name: String::new(), values: Vec::new(), binary: false },
            Message::Execute { portal: String::new(), rows: 0 },
        ])
    }
}

/// Expands the abbreviations that keep scripts short. `<<3*a#,>>` becomes `a0,a1,a2,`.
pub fn expand(text: &str) -> String {
    let Some((before, rest)) = text.split_once("<<") else { return text.to_string() };
    let (inner, after) = rest.split_once(">>").unwrap();
    let (count, part) = inner.split_once('*').unwrap();
    let count: usize = count.parse().unwrap();
    let repeated = if part.contains('#') {
        (0..count).map(|n| part.replace('#', &n.to_string())).collect()
    } else {
        part.repeat(count)
    };
    format!("{before}{repeated}{}", expand(after))
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  -- user {}", self.user)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "  {step}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", ["A", "B", "C"][self.client])?;
        match &self.action {
            Action::Connect(parameters) => write!(f, "connect {parameters:?}"),
            Action::Send(requests) => {
                let all: Vec<String> = requests.iter().map(Request::to_string).collect();
                f.write_str(&all.join("\n     and, without waiting: "))
            }
            Action::CopyIn { extended, rows, fail } => {
                let protocol = if *extended { "extended" } else { "simple" };
                let end = if *fail { "CopyFail" } else { "CopyDone" };
                write!(f, "COPY items FROM STDIN ({protocol}) {rows:?} {end}")
            }
            Action::Cancel(request) => write!(f, "{request}  -- canceled"),
            Action::Terminate(request) => write!(f, "{request}  -- terminated"),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Request::Simple(statements) => f.write_str(&statements.join("; ")),
            Request::Extended(messages) => {
                messages.iter().try_for_each(|message| write!(f, "{message}, "))?;
                f.write_str("Sync")
            }
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Parse { name, text } => write!(f, "Parse {name:?} [{text}]"),
            Message::Bind { portal, name, values, binary } => {
                write!(f, "Bind {name:?}")?;
                if !values.is_empty() {
                    write!(f, " {values:?}")?;
                }
                if !portal.is_empty() {
                    write!(f, " to {portal:?}")?;
                }
                f.write_str(if *binary { " (binary results)" } else { "" })
            }
            Message::DescribeStatement(name) => write!(f, "Describe statement {name:?}"),
            Message::DescribePortal(portal) => write!(f, "Describe portal {portal:?}"),
            Message::Execute { portal, rows: 0 } => write!(f, "Execute {portal:?}"),
            Message::Execute { portal, rows } => write!(f, "Execute {portal:?} ({rows} rows)"),
            Message::CloseStatement(name) => write!(f, "Close statement {name:?}"),
            Message::ClosePortal(portal) => write!(f, "Close portal {portal:?}"),
            Message::Flush => f.write_str("Flush"),
        }
    }
}
