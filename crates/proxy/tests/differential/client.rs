//! A blocking wire-protocol client that records replies in a form that can be compared.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use wire::frame::{Header, cstr};
use wire::{back, front, put};

use crate::harness::WAIT_TIMEOUT;
use crate::workload::{Message, Request, expand};

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Row(Vec<Option<String>>),
    Error {
        code: String,
        fatal: bool,
        message: UncomparedText,
    },
    Ready(char),
    ParseComplete,
    BindComplete,
    CloseComplete,
    NoData,
    /// The value of a reported setting after a step that changed it.
    Parameter(String, String),
    Other(String),
    /// The connection ended, or nothing arrived within `WAIT_TIMEOUT`.
    Closed,
}

/// Text that is printed but not compared.
#[derive(Clone, Debug)]
pub struct UncomparedText(String);

impl PartialEq for UncomparedText {
    fn eq(&self, _: &UncomparedText) -> bool {
        true
    }
}

pub struct Client {
    socket: BufReader<TcpStream>,
    port: u16,
    /// The body of BackendKeyData.
    key: Vec<u8>,
    pub closed: bool,
    parameters: BTreeMap<String, String>,
    reported: BTreeMap<String, String>,
    replies: Vec<Reply>,
    notifications: Vec<Reply>,
    /// ReadyForQuery messages still to come.
    unanswered: usize,
}

impl Client {
    /// Logs in. The outcome is left for `take_replies`.
    pub fn connect(port: u16, user: &str, database: &str, parameters: &[String]) -> std::io::Result<Client> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let mut client = Client {
            socket: BufReader::new(socket),
            port,
            key: Vec::new(),
            closed: false,
            parameters: BTreeMap::new(),
            reported: BTreeMap::new(),
            replies: Vec::new(),
            notifications: Vec::new(),
            unanswered: 1,
        };
        let pairs: String = parameters.iter().map(|pair| pair.replacen('=', "\0", 1) + "\0").collect();
        let body = format!("\0\x03\0\0user\0{user}\0database\0{database}\0{pairs}\0");
        client.write(&[&length(body.len() + 4), body.as_bytes()].concat());
        client.finish();
        Ok(client)
    }

    /// Runs a query that must succeed, and returns its rows.
    pub fn rows(&mut self, text: &str) -> Vec<Reply> {
        self.send(&[Request::Simple(vec![text.to_string()])]);
        self.finish();
        let mut replies = self.take_replies();
        let failed = replies.iter().any(|reply| matches!(reply, Reply::Error { .. } | Reply::Closed));
        assert!(!failed, "{text}: {replies:?}");
        replies.retain(|reply| matches!(reply, Reply::Row(_)));
        replies
    }

    /// Sends a pipeline, waiting for replies only at a Flush.
    pub fn send(&mut self, requests: &[Request]) {
        let mut out = Vec::new();
        for request in requests {
            match request {
                Request::Simple(statements) => front::query(&mut out, &self.encode(&statements.join("; "))),
                Request::Extended(messages) => {
                    for (before, message) in messages.iter().enumerate() {
                        self.put(&mut out, message);
                        if *message == Message::Flush {
                            self.write(&std::mem::take(&mut out));
                            self.finish();
                            self.read_completions(before);
                        }
                    }
                    front::sync(&mut out);
                }
            }
            self.unanswered += 1;
        }
        self.write(&out);
    }

    /// Reads up to the last ReadyForQuery that is due.
    pub fn finish(&mut self) {
        while self.unanswered > 0 && !self.closed {
            self.read();
        }
    }

    pub fn send_terminate(&mut self) {
        self.write(b"X\0\0\0\x04");
    }

    pub fn read_to_end(&mut self) -> Vec<Reply> {
        while !self.closed {
            self.read();
        }
        self.take_replies()
    }

    /// Reads what has arrived, and says whether the request is still running.
    pub fn is_running(&mut self) -> bool {
        while self.unanswered > 0 && !self.closed {
            self.socket.get_ref().set_read_timeout(Some(Duration::from_millis(1))).unwrap();
            let silent = self
                .socket
                .fill_buf()
                .is_err_and(|e| matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted));
            self.socket.get_ref().set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            if silent {
                return true;
            }
            self.read();
        }
        false
    }

    pub fn copy_in(&mut self, extended: bool, rows: &str, fail: bool) {
        let text = "COPY items FROM STDIN";
        self.send(&[if extended { Request::unnamed(text) } else { Request::Simple(vec![text.into()]) }]);
        while self.read() != back::COPY_IN {
            if self.unanswered == 0 || self.closed {
                return;
            }
        }
        let mut out = Vec::new();
        put::message(&mut out, front::COPY_DATA, |out| out.extend(self.encode(rows)));
        if fail {
            put::message(&mut out, front::COPY_FAIL, |out| out.extend(b"given up\0"));
        } else {
            put::message(&mut out, front::COPY_DONE, |_| {});
        }
        if extended {
            // The server ignored the first Sync, which arrived during the COPY.
            front::sync(&mut out);
        }
        self.write(&out);
    }

    /// Sends a cancel request and waits until it has been processed.
    pub fn cancel(&self) {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        socket
            .write_all(&[&length(self.key.len() + 8), &length(80_877_102), &self.key[..]].concat())
            .unwrap();
        let _ = socket.read_to_end(&mut Vec::new());
    }

    pub fn pid(&self) -> u32 {
        back::key_of(&self.key).map_or(0, |(pid, _)| pid)
    }

    /// The replies since the last call. Notifications and changed settings come last, because the protocol does not
    /// fix their position.
    pub fn take_replies(&mut self) -> Vec<Reply> {
        let mut replies = std::mem::take(&mut self.replies);
        replies.append(&mut self.notifications);
        if !self.closed {
            let changed = self.parameters.iter().filter(|(name, new)| self.reported.get(*name) != Some(new));
            replies.extend(changed.map(|(name, value)| Reply::Parameter(name.clone(), value.clone())));
            self.reported.clone_from(&self.parameters);
        }
        replies
    }

    /// Reads until `count` messages of the current extended request are answered, or one has failed.
    fn read_completions(&mut self, mut count: usize) {
        while count > 0 && !self.closed {
            match self.read() {
                back::ERROR => return,
                tag if b"123TnCIs".contains(&tag) => count -= 1,
                _ => {}
            }
        }
    }

    fn put(&self, out: &mut Vec<u8>, message: &Message) {
        let mut plain = |tag, body: String| put::message(out, tag, |out| out.extend(body.as_bytes()));
        match message {
            Message::DescribeStatement(name) => plain(front::DESCRIBE, format!("S{name}\0")),
            Message::DescribePortal(portal) => plain(front::DESCRIBE, format!("P{portal}\0")),
            Message::CloseStatement(name) => plain(front::CLOSE, format!("S{name}\0")),
            Message::ClosePortal(portal) => plain(front::CLOSE, format!("P{portal}\0")),
            Message::Flush => plain(front::FLUSH, String::new()),
            Message::Parse { name, text } => {
                front::parse(out, name.as_bytes(), &[&self.encode(text)[..], b"\0\0\0"].concat());
            }
            Message::Execute { portal, rows } => put::message(out, front::EXECUTE, |out| {
                out.extend([portal.as_bytes(), b"\0", &rows.to_be_bytes()].concat());
            }),
            Message::Bind { portal, name, values, binary } => put::message(out, front::BIND, |out| {
                out.extend(format!("{portal}\0{name}\0\0\0").as_bytes());
                out.extend(u16::try_from(values.len()).unwrap().to_be_bytes());
                for value in values.iter().map(|value| self.encode(value)) {
                    out.extend(length(value.len()));
                    out.extend(value);
                }
                out.extend([0, 1, 0, u8::from(*binary)]);
            }),
        }
    }

    /// Converts to the current `client_encoding`. The second byte of 表 in SJIS is a backslash.
    fn encode(&self, text: &str) -> Vec<u8> {
        let encoding = self.parameters.get("client_encoding").map_or("UTF8", String::as_str);
        let text = expand(text);
        if encoding == "UTF8" || text.is_ascii() {
            return text.into_bytes();
        }
        let convert = |character| match (encoding, character) {
            ("LATIN1", 'é') => vec![0xe9],
            ("SJIS", '表') => vec![0x95, 0x5c],
            _ => vec![u8::try_from(character).ok().filter(u8::is_ascii).unwrap_or(b'?')],
        };
        text.chars().flat_map(convert).collect()
    }

    /// A failed write shows as `Reply::Closed` at the next read.
    fn write(&mut self, bytes: &[u8]) {
        let _ = self.socket.get_mut().write_all(bytes);
    }

    /// Records one message and returns its type, or 0 if the connection has ended.
    fn read(&mut self) -> u8 {
        let Some((tag, body)) = self.receive() else {
            self.closed = true;
            self.replies.push(Reply::Closed);
            return 0;
        };
        match tag {
            back::AUTHENTICATION => {}
            back::BACKEND_KEY_DATA => self.key = body,
            back::PARAMETER_STATUS => {
                let (name, value) = back::parameter(&body).unwrap();
                self.parameters.insert(printable(name), printable(value));
            }
            back::NOTIFICATION => {
                self.notifications.push(Reply::Other(format!("Notification {}", printable(&body[4..]))));
            }
            _ => {
                self.unanswered = self.unanswered.saturating_sub(usize::from(tag == back::READY));
                self.replies.push(decode(tag, &body));
            }
        }
        tag
    }

    fn receive(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut head = [0; wire::frame::HEADER_BYTES];
        self.socket.read_exact(&mut head).ok()?;
        let header = Header::read(&head).ok()??;
        let mut body = vec![0; usize::try_from(header.body_bytes).ok()?];
        self.socket.read_exact(&mut body).ok()?;
        Some((header.tag, body))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let mut out = Vec::new();
        front::terminate(&mut out);
        self.write(&out);
    }
}

fn decode(tag: u8, body: &[u8]) -> Reply {
    let field = |key| printable(back::field(body, key).unwrap_or_default());
    match tag {
        back::DATA_ROW => Reply::Row(back::values(body).map(|value| value.map(printable)).collect()),
        back::ERROR => Reply::Error {
            code: field(b'C'),
            fatal: back::is_fatal(body),
            message: UncomparedText(field(b'M')),
        },
        back::READY => Reply::Ready(char::from(body[0])),
        back::PARSE_COMPLETE => Reply::ParseComplete,
        back::BIND_COMPLETE => Reply::BindComplete,
        back::CLOSE_COMPLETE => Reply::CloseComplete,
        back::NO_DATA => Reply::NoData,
        back::NOTICE => Reply::Other(format!("{} {}", field(b'V'), field(b'C'))),
        back::COMMAND_COMPLETE => Reply::Other(printable(&body[..body.len() - 1])),
        back::ROW_DESCRIPTION => Reply::Other(format!("Columns({})", columns(&body[2..]).join(", "))),
        back::PARAMETER_DESCRIPTION => {
            let types: Vec<i32> = body[2..].chunks(4).map(number).collect();
            Reply::Other(format!("Parameters{types:?}"))
        }
        _ => Reply::Other(format!("'{}' {}", char::from(tag), printable(body))),
    }
}

/// Name, type, type modifier and format of each column. Table OIDs differ from run to run.
fn columns(mut body: &[u8]) -> Vec<String> {
    let mut all = Vec::new();
    while let Some((name, rest)) = cstr(body) {
        all.push(format!("{} {}/{}/{}", printable(name), number(&rest[6..]), number(&rest[12..]), rest[17]));
        body = &rest[18..];
    }
    all
}

fn number(bytes: &[u8]) -> i32 {
    wire::frame::int32(bytes).unwrap().0
}

fn length(count: usize) -> [u8; 4] {
    u32::try_from(count).unwrap().to_be_bytes()
}

fn printable(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Row(values) => {
                let values: Vec<&str> = values.iter().map(|v| v.as_deref().unwrap_or("NULL")).collect();
                write!(f, "({:.300})", values.join("|"))
            }
            Reply::Error { code, fatal, message } => {
                write!(f, "{} {code} {:.200}", if *fatal { "FATAL" } else { "ERROR" }, message.0)
            }
            Reply::Ready(status) => write!(f, "Ready {status}"),
            Reply::Parameter(name, value) => write!(f, "{name}={value}"),
            Reply::Other(text) => write!(f, "{text:.300}"),
            Reply::ParseComplete
            | Reply::BindComplete
            | Reply::CloseComplete
            | Reply::NoData
            | Reply::Closed => write!(f, "{self:?}"),
        }
    }
}
