//! A fake standby that receives and discards WAL, and acknowledges only when the test tells it to.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use bytes::BytesMut;
use cluster::Lsn;
use postgres_protocol::message::frontend;
use test_support::WAIT_TIMEOUT;

use crate::real::TestServer;

pub struct TestReceiver {
    stream: UnixStream,
    /// The end of the WAL received so far.
    pub received: Lsn,
}

impl TestReceiver {
    /// Streams timeline 1 from `from` on, as `name`.
    pub fn attach(server: &TestServer, name: &str, from: Lsn) -> TestReceiver {
        TestReceiver::try_attach(server, name, None, from).unwrap()
    }

    /// Like `attach`, optionally through a slot. Returns the server's error if it refuses.
    pub fn try_attach(
        server: &TestServer,
        name: &str,
        slot: Option<&str>,
        from: Lsn,
    ) -> Result<TestReceiver, String> {
        let path = server.dir.join(format!(".s.PGSQL.{}", server.port));
        let stream = UnixStream::connect(path).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let mut receiver = TestReceiver { stream, received: from };
        let mut bytes = BytesMut::new();
        let about = [("user", "postgres"), ("replication", "true"), ("application_name", name)];
        frontend::startup_message(about, &mut bytes).unwrap();
        receiver.write(&bytes);
        receiver.read_until(b'Z')?;
        let slot = slot.map(|s| format!("SLOT {s} ")).unwrap_or_default();
        let mut bytes = BytesMut::new();
        frontend::query(&format!("START_REPLICATION {slot}PHYSICAL {from} TIMELINE 1"), &mut bytes).unwrap();
        receiver.write(&bytes);
        receiver.read_until(b'W')?;
        // A shutdown terminates a walsender that has answered the command but has not begun to stream.
        receiver.report(Lsn(0), true);
        let (tag, body) = receiver.message().ok_or("the server hung up")?;
        assert_eq!(tag, b'd', "{}", String::from_utf8_lossy(&body));
        receiver.take(tag, &body);
        Ok(receiver)
    }

    pub fn receive_to(&mut self, lsn: Lsn) {
        while self.received < lsn {
            let (tag, body) = self.message().expect("the server went on sending");
            self.take(tag, &body);
        }
    }

    /// Reads until the server ends the connection.
    pub fn receive_to_end(&mut self) {
        while let Some((tag, body)) = self.message() {
            self.take(tag, &body);
        }
    }

    fn take(&mut self, tag: u8, body: &[u8]) {
        if tag == b'd' && body[0] == b'w' {
            let start = u64::from_be_bytes(body[1..9].try_into().unwrap());
            self.received = Lsn(start + body.len() as u64 - 25);
        }
    }

    /// Reports WAL up to `flushed` as written and flushed, but not applied.
    pub fn acknowledge(&mut self, flushed: Lsn) {
        self.report(flushed, false);
    }

    fn report(&mut self, flushed: Lsn, wants_reply: bool) {
        let mut body = vec![b'r'];
        // The fields are the write, flush and apply positions, the time, and whether a reply is requested.
        for position in [flushed, flushed, Lsn(0), Lsn(0)] {
            body.extend(position.0.to_be_bytes());
        }
        body.push(wants_reply.into());
        let mut bytes = vec![b'd'];
        bytes.extend((body.len() as u32 + 4).to_be_bytes());
        bytes.extend(body);
        self.write(&bytes);
    }

    fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    fn read_until(&mut self, wanted: u8) -> Result<(), String> {
        loop {
            let (tag, body) = self.message().ok_or("the server hung up")?;
            match tag {
                b'E' => return Err(String::from_utf8_lossy(&body).into_owned()),
                t if t == wanted => return Ok(()),
                _ => {}
            }
        }
    }

    /// Returns `None` when the server has closed the connection.
    fn message(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut head = [0; 5];
        self.stream.read_exact(&mut head).ok()?;
        let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize - 4;
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).ok()?;
        Some((head[0], body))
    }
}
