//! A socket with buffers for unprocessed input and unsent output.
//!
//! Input buffers are borrowed from a per-thread list only while they hold data, so an idle connection has
//! none.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use route::SendPlan;

use super::stream::Stream;

/// The size of a reusable input buffer.
pub const BUFFER_BYTES: usize = 32 << 10;
/// The room that is added to the buffer of a waiting client for one read.
const READ_AHEAD_BYTES: usize = 4 << 10;
/// The maximum number of free buffers that each thread keeps.
const SPARE_MAX: usize = 64;
/// The maximum number of slices in one vectored write.
const SLICES_MAX: usize = 16;
/// Pieces up to this total size are copied into one buffer, because `send` costs the kernel less than `writev`.
const GATHER_BYTES_MAX: usize = 512;
/// After this many bytes of one reply, `poll_gather` starts to batch its reads.
const LONG_BYTES: usize = 256 << 10;
/// The pause that lets more of a long reply accumulate. The kernel adds up to 50 us (`PR_SET_TIMERSLACK`).
const GATHER: Duration = Duration::from_micros(20);

thread_local! {
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// The number of free buffers on this thread.
#[must_use]
pub fn buffers_spare() -> usize {
    SPARE.with_borrow(Vec::len)
}

/// Bytes that were received and not consumed yet.
#[derive(Debug, Default)]
pub struct InputBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl InputBuffer {
    #[must_use]
    pub fn filled(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Consumes `n` bytes, and releases the buffer if it is then empty.
    pub fn consume(&mut self, n: usize) {
        self.start += n;
        if self.start >= self.end {
            self.give_back();
        }
    }

    fn give_back(&mut self) {
        self.start = 0;
        self.end = 0;
        let bytes = std::mem::take(&mut self.bytes);
        if bytes.len() == BUFFER_BYTES {
            SPARE.with_borrow_mut(|spare| {
                if spare.len() < SPARE_MAX {
                    spare.push(bytes);
                }
            });
        }
    }

    /// Ensures that the buffer can hold the given total of unconsumed bytes, and at least one more byte than
    /// it holds now.
    fn make_room(&mut self, whole: usize) {
        if self.bytes.is_empty() {
            let spare = SPARE.with_borrow_mut(Vec::pop);
            self.bytes = spare.unwrap_or_else(|| vec![0; BUFFER_BYTES]);
        }
        let wanted = whole.max(self.end - self.start + 1);
        if self.start > 0 && self.bytes.len() - self.start < wanted.max(BUFFER_BYTES / 2) {
            self.bytes.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        if self.bytes.len() - self.start < wanted {
            self.bytes.resize(wanted, 0);
        }
    }

    pub fn prepend(&mut self, bytes: &[u8]) {
        let all = [bytes, self.filled()].concat();
        self.give_back();
        self.end = all.len();
        self.bytes = all;
    }

    /// Moves the contents to an allocation of their exact size, to save memory during a long wait.
    pub fn park(&mut self) {
        if self.bytes.len() == BUFFER_BYTES && self.end > self.start {
            self.prepend(&[]);
        }
    }
}

pub struct BufferedSocket {
    stream: Stream,
    pub input: InputBuffer,
    /// The number of unconsumed bytes that the buffer must be able to hold for the next message.
    pub whole: usize,
    rest: Vec<u8>,
    rest_at: usize,
    needs_flush: bool,
    /// The number of bytes received since the last send.
    reply_bytes: usize,
    /// The last read emptied the kernel's buffer.
    has_caught_up: bool,
    /// `poll_fill_registered` has registered its waker, and nothing was read since.
    is_registered: bool,
}

impl BufferedSocket {
    #[must_use]
    pub fn new(stream: Stream) -> Self {
        Self {
            stream,
            input: InputBuffer::default(),
            whole: 0,
            rest: Vec::new(),
            rest_at: 0,
            needs_flush: false,
            reply_bytes: 0,
            has_caught_up: false,
            is_registered: false,
        }
    }

    #[must_use]
    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    #[must_use]
    pub fn into_stream(self) -> Stream {
        self.stream
    }

    /// Whether no input is buffered and tokio has seen no readiness. This makes no system call and registers
    /// no waker.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.input.end == self.input.start && self.stream.is_quiet()
    }

    /// Reads once, and returns 0 at the end of the stream.
    #[inline]
    pub fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.is_registered = false;
        // Most polls find no data, so check readiness before borrowing a buffer.
        ready!(self.stream.poll_readable(cx))?;
        self.poll_read_input(cx)
    }

    /// Like `poll_fill`, but batches the reads of a long reply, which PostgreSQL sends 8 kB at a time.
    /// `alone` means that no other client is active; the thread then sleeps briefly to let more data
    /// accumulate.
    #[inline]
    pub fn poll_gather(&mut self, cx: &mut Context<'_>, alone: bool) -> Poll<io::Result<usize>> {
        ready!(self.stream.poll_readable(cx))?;
        if alone && self.is_long() {
            std::thread::sleep(GATHER);
        }
        let polled = self.poll_read_input(cx);
        if let Poll::Ready(Ok(n)) = polled {
            self.reply_bytes += n;
            self.has_caught_up = self.input.end < self.input.bytes.len();
        }
        polled
    }

    /// Whether a long reply is in progress and the reader has caught up with it.
    fn is_long(&self) -> bool {
        self.reply_bytes >= LONG_BYTES && self.has_caught_up
    }

    /// Like `poll_fill`, but avoids registering the same waker again.
    #[inline]
    pub fn poll_fill_registered(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.is_registered && self.is_quiet() {
            return Poll::Pending;
        }
        let polled = self.poll_fill(cx);
        // When the task's budget is exhausted, tokio returns Pending without registering the waker for I/O.
        self.is_registered = polled.is_pending() && tokio::task::coop::has_budget_remaining();
        polled
    }

    /// Like `poll_fill_registered`, but appends to input that must wait.
    pub fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.is_registered && self.stream.is_quiet() {
            return Poll::Pending;
        }
        self.is_registered = false;
        let ahead = self.input.filled().len() + READ_AHEAD_BYTES;
        let whole = std::mem::replace(&mut self.whole, ahead);
        let polled = self.poll_fill_registered(cx);
        self.whole = whole;
        self.input.park();
        polled
    }

    fn poll_read_input(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        loop {
            self.input.make_room(self.whole);
            let room = &mut self.input.bytes[self.input.end..];
            let polled = self.stream.poll_read(cx, room);
            match &polled {
                Poll::Ready(Ok(n)) => self.input.end += n,
                Poll::Pending | Poll::Ready(Err(_)) if self.input.start == self.input.end => {
                    self.input.give_back();
                }
                Poll::Pending | Poll::Ready(Err(_)) => {}
            }
            match polled {
                // The readiness was spurious.
                Poll::Ready(Err(why)) if why.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.stream.poll_readable(cx))?;
                }
                polled => return polled,
            }
        }
    }

    /// Whether all output has been written to the kernel.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.rest.is_empty() && !self.needs_flush
    }

    /// Sends the bytes of `plan`, whose ranges refer to `source`. Bytes that cannot be written now are kept
    /// for `poll_drain`.
    #[inline]
    pub fn send(&mut self, cx: &mut Context<'_>, plan: &SendPlan, source: &[u8]) -> io::Result<()> {
        if plan.is_empty() { Ok(()) } else { self.send_some(cx, plan, source) }
    }

    fn send_some(&mut self, cx: &mut Context<'_>, plan: &SendPlan, source: &[u8]) -> io::Result<()> {
        self.reply_bytes = 0;
        if !self.rest.is_empty() {
            plan.slices(source).for_each(|slice| self.rest.extend_from_slice(slice));
            return Ok(());
        }
        self.needs_flush = self.stream.is_tls();
        if let Some(all) = plan.single(source) {
            self.send_one(cx, all)?;
        } else {
            self.send_pieces(cx, plan, source)?;
        }
        match self.poll_drain(cx) {
            Poll::Ready(drained) => drained,
            Poll::Pending => Ok(()),
        }
    }

    #[inline]
    fn send_one(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> io::Result<()> {
        let sent = self.write(cx, &[IoSlice::new(bytes)])?;
        if sent < bytes.len() {
            self.rest.extend_from_slice(&bytes[sent..]);
        }
        Ok(())
    }

    fn send_pieces(&mut self, cx: &mut Context<'_>, plan: &SendPlan, source: &[u8]) -> io::Result<()> {
        let mut buffer = [0; GATHER_BYTES_MAX];
        if let Some(all) = gather(plan.slices(source), &mut buffer) {
            return self.send_one(cx, all);
        }
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut count = 0;
        for (place, slice) in slices.iter_mut().zip(plan.slices(source)) {
            *place = IoSlice::new(slice);
            count += 1;
        }
        let mut sent = self.write(cx, &slices[..count])?;
        for slice in plan.slices(source) {
            let skipped = sent.min(slice.len());
            sent -= skipped;
            self.rest.extend_from_slice(&slice[skipped..]);
        }
        Ok(())
    }

    /// Writes as much as the socket accepts without blocking.
    fn write(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.stream.poll_write(cx, slices) {
            Poll::Ready(written) => written,
            Poll::Pending => Ok(0),
        }
    }

    pub fn send_bytes(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> io::Result<()> {
        let mut plan = SendPlan::default();
        plan.make(|to| to.extend_from_slice(bytes));
        self.send(cx, &plan, &[])
    }

    #[inline]
    pub fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_drained() { Poll::Ready(Ok(())) } else { self.poll_rest(cx) }
    }

    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.rest_at < self.rest.len() {
            let n = ready!(self.stream.poll_write(cx, &[IoSlice::new(&self.rest[self.rest_at..])]))?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.rest_at += n;
        }
        if self.rest_at > 0 {
            self.rest = Vec::new();
            self.rest_at = 0;
        }
        if self.needs_flush {
            ready!(self.stream.poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads one message and returns its type and body. Fails with `InvalidData` if it exceeds `bytes_max`.
    pub async fn message(&mut self, bytes_max: u64) -> io::Result<(u8, Vec<u8>)> {
        loop {
            let there = self.input.filled();
            let header = wire::frame::Header::read(there).map_err(|_| io::ErrorKind::InvalidData)?;
            if let Some(header) = header {
                if header.bytes() > bytes_max {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                if let Some(body) = header.body(there) {
                    let body = body.to_vec();
                    self.input.consume(wire::frame::HEADER_BYTES + body.len());
                    return Ok((header.tag, body));
                }
                self.whole = usize::try_from(header.bytes()).unwrap_or(usize::MAX);
            }
            let n = std::future::poll_fn(|cx| self.poll_fill(cx)).await?;
            self.whole = 0;
            if n == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Flushes the output and shuts down the sending side.
    pub fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        self.stream.poll_shutdown(cx)
    }

    /// Sends bytes and waits until the kernel has accepted all of them.
    pub async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut is_queued = false;
        std::future::poll_fn(|cx| {
            if !std::mem::replace(&mut is_queued, true) {
                self.send_bytes(cx, bytes)?;
            }
            self.poll_drain(cx)
        })
        .await
    }
}

/// Concatenates `slices` in `buffer`; `None` if they do not fit.
fn gather<'a, 'b>(slices: impl Iterator<Item = &'a [u8]>, buffer: &'b mut [u8]) -> Option<&'b [u8]> {
    let mut end = 0;
    for slice in slices {
        buffer.get_mut(end..end + slice.len())?.copy_from_slice(slice);
        end += slice.len();
    }
    Some(&buffer[..end])
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;

    use tokio::net::UnixStream;
    use tokio::task::{LocalSet, coop};

    use super::*;

    const WAIT_LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn reads_are_batched_only_in_a_long_reply() {
        let (ours, theirs) = UnixStream::pair().expect("a pair");
        let mut socket = BufferedSocket::new(Stream::Unix(ours));
        let rows = vec![0; BUFFER_BYTES / 2];
        for read in 0..LONG_BYTES / rows.len() {
            assert!(!socket.is_long(), "after {read} reads");
            assert_eq!(theirs.try_write(&rows).expect("room"), rows.len());
            let n = poll_fn(|cx| socket.poll_gather(cx, true)).await.expect("bytes");
            socket.input.consume(n);
        }
        assert!(socket.is_long());
        socket.write_all(b"next").await.expect("room");
        assert!(!socket.is_long(), "a new request starts a new reply");
    }

    #[tokio::test]
    async fn task_is_still_woken_after_a_read_of_another_kind() {
        let (ours, theirs) = UnixStream::pair().expect("a pair");
        let mut socket = BufferedSocket::new(Stream::Unix(ours));
        let mut reads = 0;
        let task = tokio::spawn(poll_fn(move |cx| {
            // A cancel request makes the client's task read like this.
            if reads == 1 {
                let n = ready!(socket.poll_fill(cx)).expect("a byte");
                socket.input.consume(n);
            }
            let polled = socket.poll_fill_registered(cx);
            if reads < 2 {
                assert_eq!(theirs.try_write(b"x").expect("room"), 1);
            }
            reads += 1;
            polled
        }));
        let heard = tokio::time::timeout(WAIT_LIMIT, task).await;
        assert_eq!(heard.expect("the input must wake the task").expect("no panic").expect("a byte"), 1);
    }

    #[test]
    fn task_with_an_exhausted_budget_is_still_woken() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let heard = LocalSet::new().block_on(&runtime, async {
            let (ours, theirs) = UnixStream::pair().expect("a pair");
            let mut socket = BufferedSocket::new(Stream::Unix(ours));
            let mut polls = 0;
            let task = tokio::task::spawn_local(poll_fn(move |cx| {
                polls += 1;
                while polls == 1 && coop::has_budget_remaining() {
                    let _ = pin!(coop::consume_budget()).poll(cx);
                }
                let polled = socket.poll_fill_registered(cx);
                if polls == 2 {
                    assert!(polled.is_pending());
                    assert_eq!(theirs.try_write(b"x").expect("room"), 1);
                }
                polled
            }));
            tokio::time::timeout(WAIT_LIMIT, task).await
        });
        let n = heard.expect("the input must wake the task").expect("no panic").expect("a byte");
        assert_eq!(n, 1);
    }
}
