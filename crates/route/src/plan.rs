//! What is to be sent, without copying it: stretches of what came in, and bytes of our own between them.

use alloc::vec::Vec;
use core::ops::Range;

/// One stretch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutputChunk {
    /// Of the buffer that came in.
    Pass(Range<usize>),
    /// Of our own bytes.
    Made(Range<usize>),
}

/// What goes one way, in its order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SendPlan {
    chunks: Vec<OutputChunk>,
    own: Vec<u8>,
}

impl SendPlan {
    /// Whether nothing is to be sent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Forgets everything and keeps the memory.
    pub fn clear(&mut self) {
        self.chunks.clear();
        self.own.clear();
    }

    /// Lets a stretch of what came in pass.
    #[inline]
    pub fn pass(&mut self, range: Range<usize>) {
        if range.is_empty() {
            return;
        }
        match self.chunks.last_mut() {
            Some(OutputChunk::Pass(last)) if last.end == range.start => last.end = range.end,
            _ => self.chunks.push(OutputChunk::Pass(range)),
        }
    }

    /// Adds bytes of our own.
    pub fn make(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.own.len();
        write(&mut self.own);
        let range = start..self.own.len();
        match self.chunks.last_mut() {
            _ if range.is_empty() => {}
            Some(OutputChunk::Made(last)) if last.end == range.start => last.end = range.end,
            _ => self.chunks.push(OutputChunk::Made(range)),
        }
    }

    /// The stretches as bytes, given the buffer that the plan was made from.
    pub fn slices<'a>(&'a self, came_in: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        self.chunks.iter().map(move |chunk| match chunk {
            OutputChunk::Pass(range) => &came_in[range.clone()],
            OutputChunk::Made(range) => &self.own[range.clone()],
        })
    }

    /// The one stretch, if there is no more than one: the usual case, which needs no gathering.
    #[must_use]
    pub fn single<'a>(&'a self, came_in: &'a [u8]) -> Option<&'a [u8]> {
        match self.chunks.as_slice() {
            [OutputChunk::Pass(range)] => Some(&came_in[range.clone()]),
            [OutputChunk::Made(range)] => Some(&self.own[range.clone()]),
            _ => None,
        }
    }
}

/// What goes to either side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SendPlans {
    /// To the client.
    pub to_client: SendPlan,
    /// To the server.
    pub to_server: SendPlan,
}

impl SendPlans {
    /// Forgets everything and keeps the memory.
    pub fn clear(&mut self) {
        self.to_client.clear();
        self.to_server.clear();
    }
}
