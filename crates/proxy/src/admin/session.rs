//! The console's side of the PostgreSQL protocol: simple queries and, unlike PgBouncer, the extended protocol
//! without parameters.
//!
//! Replies are sent immediately, so Flush does nothing. The row limit of Execute is ignored, because results
//! are short.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;
use wire::back::{self, Diagnostic, TransactionStatus};
use wire::frame::{cstr, int16};
use wire::front::{self, BindNames, Object, Parse};

use super::command::{Command, CommandError, read};
use super::table::{self, Formats};
use super::{ConsoleRole, execute, show};
use crate::client::ADMIN_SHUTDOWN_MESSAGE;
use crate::config::pgbouncer::settings;
use crate::net::buffered::BufferedSocket;
use crate::pool::gates::ShutdownMode;
use crate::reactor::{Interrupt, Reactor};

const MESSAGE_BYTES_MAX: u64 = 64 << 10;
/// The limit on prepared statements, and on portals, for each connection.
const NAMES_MAX: usize = 1_000;

/// The limit on input that is buffered while a command runs.
const AHEAD_BYTES_MAX: usize = 64 << 10;
/// The timeout for writing a reply to the client.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

struct ConsoleSession<'a> {
    reactor: &'a Rc<Reactor>,
    interrupt: &'a Interrupt,
    role: ConsoleRole,
    statements: BTreeMap<Vec<u8>, Command>,
    portals: BTreeMap<Vec<u8>, (Command, Formats)>,
    /// Set after an error in the extended protocol: messages are ignored until the next Sync.
    skips: bool,
    out: Vec<u8>,
}

/// Serves a console connection until the client disconnects or the proxy shuts down.
pub async fn run(
    reactor: &Rc<Reactor>,
    socket: &mut BufferedSocket,
    role: ConsoleRole,
    interrupt: &Interrupt,
    disconnect: &Notify,
) {
    let mut session = ConsoleSession {
        reactor,
        interrupt,
        role,
        statements: BTreeMap::new(),
        portals: BTreeMap::new(),
        skips: false,
        out: Vec::new(),
    };
    while reactor.pooler.global.admin.stop() != ShutdownMode::Now {
        let message = tokio::select! {
            biased;
            () = disconnect.notified() => {
                let error = Diagnostic::fatal("57P01", ADMIN_SHUTDOWN_MESSAGE).to_bytes();
                return drop(timeout(REPLY_TIMEOUT, socket.write_all(&error)).await);
            }
            message = socket.message(MESSAGE_BYTES_MAX) => message,
        };
        let Ok((tag, body)) = message else { return };
        let goes = while_connected(socket, interrupt, session.handle(tag, &body)).await;
        let said = timeout(REPLY_TIMEOUT, socket.write_all(&std::mem::take(&mut session.out))).await;
        if !goes || !matches!(said, Ok(Ok(()))) {
            break;
        }
    }
    if reactor.pooler.global.admin.stop() == ShutdownMode::Now {
        reactor.lifecycle.stops.notify_one();
    }
}

/// Awaits the given future, and signals `interrupt` if the client disconnects in the meantime.
async fn while_connected<T>(
    socket: &mut BufferedSocket,
    interrupt: &Interrupt,
    done: impl Future<Output = T>,
) -> T {
    let mut done = pin!(done);
    let mut listens = true;
    loop {
        tokio::select! {
            biased;
            done = &mut done => return done,
            read = poll_fn(|cx| socket.poll_fill(cx)), if listens => {
                let gone = !matches!(read, Ok(n) if n > 0);
                if gone {
                    interrupt.notify_one();
                }
                listens = !gone && socket.input.filled().len() < AHEAD_BYTES_MAX;
            }
        }
    }
}

impl ConsoleSession<'_> {
    /// Handles one message, and returns whether the session continues.
    async fn handle(&mut self, tag: u8, body: &[u8]) -> bool {
        if tag == front::TERMINATE {
            return false;
        }
        if !front::is_known(tag) {
            Diagnostic::fatal("08P01", "invalid frontend message type").put(&mut self.out);
            return false;
        }
        match tag {
            front::SYNC => {
                self.skips = false;
                back::ready(&mut self.out, TransactionStatus::Idle);
            }
            front::QUERY => self.query(body).await,
            front::FUNCTION_CALL => {
                CommandError::new("0A000", "function calls are not supported by the console")
                    .put(&mut self.out);
                back::ready(&mut self.out, TransactionStatus::Idle);
            }
            _ if self.skips => {}
            _ => {
                if let Err(error) = self.extended(tag, body).await {
                    error.put(&mut self.out);
                    self.skips = true;
                }
            }
        }
        true
    }

    async fn query(&mut self, body: &[u8]) {
        let done = match text_of(body) {
            Ok(command) => self.run(&command, &Formats::default(), true).await,
            Err(error) => Err(error),
        };
        if let Err(error) = done {
            error.put(&mut self.out);
        }
        back::ready(&mut self.out, TransactionStatus::Idle);
    }

    async fn extended(&mut self, tag: u8, body: &[u8]) -> Result<(), CommandError> {
        let malformed = || CommandError::new("08P01", "malformed message");
        match tag {
            front::PARSE => self.parse(&Parse::read(body).ok_or_else(malformed)?),
            front::BIND => self.bind(body),
            front::DESCRIBE => self.describe(Object::read(body).ok_or_else(malformed)?),
            front::CLOSE => {
                match Object::read(body).ok_or_else(malformed)? {
                    Object::Statement(name) => drop(self.statements.remove(name)),
                    Object::Portal(name) => drop(self.portals.remove(name)),
                }
                back::bare(&mut self.out, back::CLOSE_COMPLETE);
                Ok(())
            }
            front::EXECUTE => {
                let (portal, _) = front::execute_of(body).ok_or_else(malformed)?;
                let (command, formats) =
                    self.portals.get(portal).cloned().ok_or_else(|| no_portal(portal))?;
                self.run(&command, &formats, false).await
            }
            // Flush needs no action, and PostgreSQL also ignores COPY messages outside a COPY.
            _ => Ok(()),
        }
    }

    fn parse(&mut self, parse: &Parse<'_>) -> Result<(), CommandError> {
        let text = String::from_utf8_lossy(parse.text);
        if text.contains('$') {
            return Err(CommandError::new("0A000", "console commands do not accept parameters"));
        }
        let command = read(&text)?;
        if self.statements.len() >= NAMES_MAX {
            return Err(CommandError::new("53400", "too many prepared statements"));
        }
        self.statements.insert(parse.name.to_vec(), command);
        back::bare(&mut self.out, back::PARSE_COMPLETE);
        Ok(())
    }

    fn bind(&mut self, body: &[u8]) -> Result<(), CommandError> {
        let malformed = || CommandError::new("08P01", "malformed Bind message");
        let names = BindNames::read(body).ok_or_else(malformed)?;
        let formats = formats_of(&body[names.bytes..]).ok_or_else(malformed)?;
        let command = self.statement(names.statement)?.clone();
        if self.portals.len() >= NAMES_MAX {
            self.portals.clear();
        }
        self.portals.insert(names.portal.to_vec(), (command, formats));
        back::bare(&mut self.out, back::BIND_COMPLETE);
        Ok(())
    }

    fn statement(&self, name: &[u8]) -> Result<&Command, CommandError> {
        let message = || format!("prepared statement \"{}\" does not exist", String::from_utf8_lossy(name));
        self.statements.get(name).ok_or_else(|| CommandError::new("26000", message()))
    }

    fn describe(&mut self, object: Object<'_>) -> Result<(), CommandError> {
        let (command, formats) = match object {
            Object::Statement(name) => {
                let command = self.statement(name)?.clone();
                wire::put::message(&mut self.out, back::PARAMETER_DESCRIPTION, |out| out.extend([0; 2]));
                (command, Formats::default())
            }
            Object::Portal(name) => self.portals.get(name).cloned().ok_or_else(|| no_portal(name))?,
        };
        match show::columns(&command) {
            Some(columns) => table::describe(&mut self.out, &columns, &formats),
            None => back::bare(&mut self.out, back::NO_DATA),
        }
        Ok(())
    }

    /// Runs a command and appends its reply.
    async fn run(
        &mut self,
        command: &Command,
        formats: &Formats,
        described: bool,
    ) -> Result<(), CommandError> {
        execute::allowed(self.role, command)?;
        if let Command::Show(super::command::ShowTopic::Help) = command {
            Diagnostic::notice("Console usage").detail(show::HELP).put(&mut self.out);
        }
        if let Some(columns) = show::columns(command) {
            if described {
                table::describe(&mut self.out, &columns, formats);
            }
            for row in show::rows(self.reactor, command).await {
                table::row(&mut self.out, &columns, formats, &row);
            }
        }
        if let Command::Set(key, _) = command
            && let Some(why) = settings::ignored_reason(key)
        {
            Diagnostic::notice(&format!("{key} has no effect: {why}")).put(&mut self.out);
        }
        if *command == Command::Empty {
            back::bare(&mut self.out, back::EMPTY_QUERY);
            return Ok(());
        }
        let tag = execute::run(self.reactor, command, self.interrupt).await?;
        back::command_complete(&mut self.out, tag.as_bytes());
        Ok(())
    }
}

fn no_portal(name: &[u8]) -> CommandError {
    CommandError::new("34000", format!("portal \"{}\" does not exist", String::from_utf8_lossy(name)))
}

fn text_of(body: &[u8]) -> Result<Command, CommandError> {
    let (text, _) = cstr(body).ok_or_else(|| CommandError::new("08P01", "malformed query"))?;
    read(&String::from_utf8_lossy(text))
}

/// The result formats of a Bind message; `None` if the message has parameters or is malformed.
fn formats_of(rest: &[u8]) -> Option<Formats> {
    let (count, mut rest) = int16(rest)?;
    for _ in 0..count {
        rest = int16(rest)?.1;
    }
    let (0, rest) = int16(rest)? else { return None };
    let (count, mut rest) = int16(rest)?;
    let mut formats = Vec::new();
    for _ in 0..count {
        let (format, behind) = int16(rest)?;
        formats.push(format);
        rest = behind;
    }
    rest.is_empty().then_some(Formats(formats))
}
