//! Commands of which all arguments are held, large ones too.
//!
//! The memory for a large argument grows as its bytes come: one that is announced takes nothing.

use bytes::{Bytes, BytesMut};
use infinicache_resp::{CLAIM_MAX, Command, ITEM_COST, MemoryClaim, STREAM_THRESHOLD, cost};

use super::Connection;
use crate::{
    error::Error,
    reader::{Input, Reader},
    writer::Output,
};

impl<R: Input, W: Output> Connection<R, W> {
    /// All arguments of a command, if there is memory for them; else what is left of them is thrown
    /// away.
    pub async fn whole(&mut self, mut command: Command) -> Result<Option<Vec<Bytes>>, Error> {
        while command.large.is_some() {
            match self.take_large(command).await? {
                Some(taken) => command = taken,
                None => return Ok(None),
            }
        }
        self.held.1 = command.memory;
        Ok(Some(command.args))
    }

    /// Stops counting the memory of the last command's arguments, for a caller that counts it itself.
    pub fn release_arguments(&mut self) {
        self.held = Default::default();
    }

    /// A command with its large argument, and what follows to the next one, if there is memory for
    /// it; else what is left of it is thrown away.
    pub async fn take_large(&mut self, command: Command) -> Result<Option<Command>, Error> {
        let Command {
            mut args,
            count,
            large,
            reference,
            memory,
        } = command;
        if reference.is_some() {
            self.discard_rest().await?;
            return Ok(None);
        }
        drop(memory);
        self.held = Default::default();
        let (before, mut claim) = (cost(&args) + ITEM_COST, MemoryClaim::default());
        let length = large.unwrap_or(0);
        let Some(arg) = self.reader.hold(length, before, &mut claim).await? else {
            self.discard_rest().await?;
            return Ok(None);
        };
        // It is on all that has been read of the command.
        self.held.0 = claim;
        args.push(arg);
        let rest = self.rest().await?;
        args.extend(rest.args);
        Ok(Some(Command {
            args,
            count,
            large: rest.large,
            reference: rest.reference,
            memory: rest.memory,
        }))
    }
}

impl<R: Input> Reader<R> {
    /// The large argument, behind others that take `before` bytes, if there is memory for it.
    async fn hold(
        &mut self,
        length: u64,
        before: usize,
        claim: &mut MemoryClaim,
    ) -> Result<Option<Bytes>, Error> {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if before.saturating_add(length) > CLAIM_MAX {
            return Ok(None);
        }
        let mut arg = BytesMut::new();
        loop {
            let step = (length - arg.len()).min(arg.len().max(STREAM_THRESHOLD));
            let taken = before + arg.len() + step;
            if !claim.cover(&self.limits().memory, taken) {
                return Ok(None);
            }
            let piece = self.piece(step).await?;
            if piece.len() == length {
                return Ok(Some(piece));
            }
            arg.extend_from_slice(&piece);
            if arg.len() == length {
                return Ok(Some(arg.freeze()));
            }
        }
    }
}
