//! Executes the commands of an entry, each at most once.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use consensus_api::{Data, Entry, EntryAction, LogIndex, Payload, codec};
use replica::catch_panic;

use super::Adapter;
use crate::machine::Context;
use crate::machine::batch::{self, CommandBatch, Terms};
use crate::machine::envelope::{Envelope, Outcome};
use crate::machine::error::MachineError;
use crate::machine::format::Format;

/// Returns the entry's envelope, if it has a valid one.
pub(super) fn envelope_of(entry: &Entry) -> Option<Envelope> {
    let (Payload::Command { data, .. } | Payload::Hedged { data, .. }) = &entry.payload else { return None };
    codec::decode_shared::<Envelope>(&data.0).ok().filter(|it| it.number > 0 && it.number >= it.acked_below)
}

/// Copies a reply, so that it has no spare capacity, which the limit on kept replies would not count.
fn compact(reply: Option<Vec<u8>>) -> Option<Data> {
    reply.map(|reply| Data(Bytes::copy_from_slice(&reply)))
}

impl Adapter {
    /// Decodes all commands of an entry. After an error, the node must halt before the entry.
    pub(super) fn prepare(&mut self, index: LogIndex, batch: &CommandBatch<'_>) -> Result<(), MachineError> {
        let (build, mut checksum) = (self.progress.build, self.progress.build.checksum([]));
        for (position, command) in batch.commands.iter().enumerate() {
            self.check_version(index, command.version)?;
            let hash = self.executor.prepare(position, command.encoded);
            checksum = checksum.wrapping_add(hash.map_err(|source| MachineError::UnknownCommand { index, source })?);
        }
        if batch.terms.version == build.version && batch.terms.checksum != checksum {
            return Err(MachineError::OtherTypes { index, version: build.version });
        }
        Ok(())
    }

    pub(super) fn apply_entry(
        &mut self,
        entry: &Entry,
        commands: Option<(&Envelope, CommandBatch<'_>)>,
    ) -> Result<Bytes, MachineError> {
        let before = self.applied.log_time;
        let reply = match (self.applied.advance(entry), commands) {
            (EntryAction::Reply(reply), _) => reply,
            (EntryAction::Execute(_), None) => Outcome::Invalid.encode(),
            (EntryAction::Execute(_), Some((envelope, batch))) => {
                let execute = |it: &mut Adapter| match batch.format {
                    Format::First => it.execute_alone(0, envelope.version, Format::First),
                    _ => it.execute_batch(envelope, &batch).map(Some),
                };
                let outcome = self.once(envelope, batch.terms, execute);
                self.progress.keys_max.store(self.sessions.keys_max(), Ordering::Release);
                self.executor.end_entry();
                outcome?.encode()
            }
        };
        self.on_log_time(before).map(|()| reply)
    }

    /// Calls `execute` and keeps its reply, unless the envelope's session refuses it.
    fn once(
        &mut self,
        envelope: &Envelope,
        terms: Terms,
        execute: impl FnOnce(&mut Adapter) -> Result<Option<Vec<u8>>, MachineError>,
    ) -> Result<Outcome, MachineError> {
        if let Some(outcome) = self.sessions.refuse(envelope, terms, self.applied.log_time) {
            return Ok(outcome);
        }
        let reply = compact(execute(self)?);
        self.sessions.record(envelope, &reply, self.applied.log_time);
        Ok(Outcome::Executed(reply))
    }

    fn execute_batch(&mut self, envelope: &Envelope, batch: &CommandBatch<'_>) -> Result<Vec<u8>, MachineError> {
        let (mut outcomes, mut buffer) = (Vec::new(), Vec::new());
        for (position, command) in batch.commands.iter().enumerate() {
            self.index_offset += u64::from(position > 0);
            if command.key.is_empty() {
                batch::put_executed(&mut outcomes, self.execute(position, command.version, batch.format, &mut buffer)?);
            } else {
                let own = Envelope::with_key(command.key, batch.key_ttl_ms, envelope);
                self.once(&own, batch.terms, |it| it.execute_alone(position, command.version, batch.format))?
                    .put(&mut outcomes);
            }
        }
        Ok(outcomes)
    }

    /// Executes a prepared command whose reply is kept by itself.
    fn execute_alone(
        &mut self,
        position: usize,
        required: u32,
        format: Format,
    ) -> Result<Option<Vec<u8>>, MachineError> {
        let mut reply = Vec::new();
        Ok(self.execute(position, required, format, &mut reply)?.is_some().then_some(reply))
    }

    /// Executes a prepared command. Returns its reply in `buffer`, unless that cannot be encoded.
    #[inline]
    fn execute<'a>(
        &mut self,
        position: usize,
        required: u32,
        format: Format,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Option<&'a [u8]>, MachineError> {
        let (index, version) = (self.applied.position.index, self.progress.version().max(required));
        let context = Context::new(LogIndex(index.0 + self.index_offset), self.applied.log_time, version);
        let executed = catch_panic(|| self.executor.execute(position, context, format, buffer));
        let reply = executed.map_err(|message| MachineError::Panicked { index, message })??;
        if version > self.progress.version() {
            self.progress.version.store(version, Ordering::Release);
        }
        self.state_hash.on_command(index);
        let reply = reply.inspect_err(|error| tracing::error!(index = index.0, %error, "reply not encoded"));
        Ok((reply.is_ok() && buffer.len() <= codec::VALUE_BYTES_MAX).then_some(buffer))
    }
}
