//! Buffers all arguments of a command, including large ones.
//!
//! Memory is claimed as bytes arrive, so a declared length alone costs nothing.

use bytes::{Bytes, BytesMut};
use infinicache_resp::{CLAIM_MAX, Command, ITEM_COST, MemoryClaim, STREAM_THRESHOLD, cost};

use super::Connection;
use crate::{
    error::Error,
    reader::{Input, Reader},
    writer::Output,
};

impl<R: Input, W: Output> Connection<R, W> {
    /// Reads all arguments of `command` into memory. If there is not enough memory, discards the
    /// rest of the command and returns `None`.
    pub async fn read_all_arguments(
        &mut self,
        mut command: Command,
    ) -> Result<Option<Vec<Bytes>>, Error> {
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

    /// Reads the large argument of `command` and the arguments up to the next large one. If there
    /// is not enough memory, discards the rest of the command and returns `None`.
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
        let Some(arg) = self
            .reader
            .buffer_argument(length, before, &mut claim)
            .await?
        else {
            self.discard_rest().await?;
            return Ok(None);
        };
        // This claim covers everything read of the command so far.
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
    /// Buffers the large argument, or returns `None` if there is not enough memory. The preceding
    /// arguments cost `before` bytes.
    async fn buffer_argument(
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
            if !claim.grow_to(&self.limits().memory, taken) {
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
