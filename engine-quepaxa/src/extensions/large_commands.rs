//! A large command crosses each link once, however often it is proposed.
//!
//! A command that takes longer than the hedging delay to transmit loses its slot to a smaller command. If the next attempt
//! carried the bytes again, it would queue behind the first copy and lose too, and so would every later attempt. So a
//! message omits the bytes that its sender has sent to that peer before, and the receiver restores them. Once the first
//! copy has arrived, the command competes like a small one.
//!
//! A receiver that lacks the bytes drops the message, as the network might, and replies with [`Body::Lacks`]. The next
//! attempt then carries them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{Data, Entry, Lane, LogIndex, MonoTime, NodeId, Payload, RequestId};

use crate::QuePaxaProtocol;
use crate::message::{Body, SlotRequest};
use crate::proposal::Step;
use crate::values::is_large;

/// A command that no message mentions is kept for at least this long, unless its memory is needed. The next mention may
/// wait behind other large commands on a slow link.
const KEEP_FOR: Duration = Duration::from_secs(60);
/// A decided command is forgotten once this many large commands, and this many bytes of them, were decided after it. Until
/// then a peer that does not know the decision may still mention it.
const LATER_COMMANDS_MIN: usize = 8;
const LATER_BYTES_MIN: usize = 4 << 20;

/// The large commands that this node has recently sent or received, in two generations. A new generation replaces the
/// older one when the newer one is old or has half of the memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LargeCommands {
    newer: BTreeMap<RequestId, LargeCommand>,
    older: BTreeMap<RequestId, LargeCommand>,
    newer_bytes: usize,
    newer_since: MonoTime,
    // The ids and the sizes of the latest decided commands, the oldest first.
    decided: VecDeque<(RequestId, usize)>,
    decided_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LargeCommand {
    data: Data,
    // The lane on which each peer was sent the bytes. A message on a more urgent lane could overtake them.
    sent_on: BTreeMap<NodeId, Lane>,
}

impl LargeCommands {
    fn data_of(&self, id: RequestId) -> Option<Data> {
        self.newer.get(&id).or_else(|| self.older.get(&id)).map(|command| command.data.clone())
    }

    /// Adds a command to the newer generation, and returns it.
    fn keep(&mut self, id: RequestId, data: &Data, now: MonoTime, bytes_max: usize) -> &mut LargeCommand {
        let older = self.older.remove(&id);
        if self.newer.is_empty() {
            self.newer_since = now;
        } else if self.newer_bytes >= bytes_max / 2 && !self.newer.contains_key(&id) {
            self.begin_generation(now);
        }
        self.newer.entry(id).or_insert_with(|| {
            self.newer_bytes += data.len();
            older.unwrap_or_else(|| LargeCommand { data: data.clone(), sent_on: BTreeMap::new() })
        })
    }

    fn begin_generation(&mut self, now: MonoTime) {
        self.older = std::mem::take(&mut self.newer);
        (self.newer_bytes, self.newer_since) = (0, now);
    }

    /// Records that a large command is decided, and forgets the commands that were decided long before it.
    fn on_decided(&mut self, id: RequestId, bytes: usize) {
        self.decided.push_back((id, bytes));
        self.decided_bytes += bytes;
        while let Some(&(oldest, bytes)) = self.decided.front()
            && self.decided.len() > LATER_COMMANDS_MIN
            && self.decided_bytes - bytes >= LATER_BYTES_MIN
        {
            self.decided.pop_front();
            self.decided_bytes -= bytes;
            self.older.remove(&oldest);
            self.newer_bytes -= self.newer.remove(&oldest).map_or(0, |command| command.data.len());
        }
    }

    /// Records that a peer lacks these commands.
    pub(crate) fn on_lacks(&mut self, peer: NodeId, ids: &[RequestId]) {
        for id in ids {
            let command = self.newer.get_mut(id).or_else(|| self.older.get_mut(id));
            command.into_iter().for_each(|command| _ = command.sent_on.remove(&peer));
        }
    }
}

impl QuePaxaProtocol {
    /// Removes the bytes of the large commands that `to` was sent before. Returns the ids of these commands, and the lane on
    /// which the message follows their bytes. So a hedge reaches the leader behind the forwarded copy of its command.
    pub(crate) fn omit_large_commands(&mut self, to: NodeId, lane: Lane, body: &mut Body) -> (Vec<RequestId>, Lane) {
        let mut following = lane;
        let (mut omitted, bytes_max) = (Vec::new(), self.config.limits.uncommitted_bytes_max);
        // The other requests carry a value only because the recorder lacks it.
        let is_first_attempt = |request: &SlotRequest| request.step == Step::FIRST && !request.is_repeated;
        replace_commands(body, is_first_attempt, |id, data| {
            let command = is_large(data.len()).then(|| self.large_commands.keep(id, data, self.now, bytes_max))?;
            let Some(sent_on) = command.sent_on.get(&to) else {
                command.sent_on.insert(to, lane);
                return None;
            };
            following = following.max(*sent_on);
            omitted.push(id);
            Some(Data::default())
        });
        (omitted, following)
    }

    /// Keeps the large commands of a message, and restores the omitted ones.
    ///
    /// # Errors
    /// The omitted commands that this node lacks.
    pub(crate) fn restore_large_commands(
        &mut self,
        body: &mut Body,
        omitted: &[RequestId],
    ) -> Result<(), Vec<RequestId>> {
        let (mut lacking, bytes_max) = (Vec::new(), self.config.limits.uncommitted_bytes_max);
        let restore = |id, data: &Data| {
            if is_large(data.len()) {
                self.large_commands.keep(id, data, self.now, bytes_max);
            } else if omitted.contains(&id) {
                let kept = self.large_commands.data_of(id);
                kept.iter().for_each(|data| _ = self.large_commands.keep(id, data, self.now, bytes_max));
                lacking.extend(kept.is_none().then_some(id));
                return kept;
            }
            None
        };
        replace_commands(body, |_| true, restore);
        if lacking.is_empty() { Ok(()) } else { Err(lacking) }
    }

    /// Records that the slots from `first` to `last` are decided. Under load every batch is a large command, and without
    /// this call the batches would fill both generations.
    pub(crate) fn release_large_commands(&mut self, first: LogIndex, last: LogIndex) {
        if self.large_commands.newer.is_empty() && self.large_commands.older.is_empty() {
            return;
        }
        for (entry, _) in self.log.cache().run(first, last, usize::MAX).ranges() {
            if let Payload::Hedged { id, data, .. } = &entry.payload
                && is_large(data.len())
            {
                self.large_commands.on_decided(*id, data.len());
            }
        }
    }

    /// Frees the commands that no message has mentioned for a while.
    pub(crate) fn expire_large_commands(&mut self) {
        let commands = &mut self.large_commands;
        let is_old = self.now.since(commands.newer_since) >= KEEP_FOR;
        if is_old && !(commands.newer.is_empty() && commands.older.is_empty()) {
            commands.begin_generation(self.now);
        }
    }
}

/// Calls `replacement` for each command that a message proposes, and replaces the command's bytes with its result, if any.
fn replace_commands(
    body: &mut Body,
    includes: impl Fn(&SlotRequest) -> bool,
    mut replacement: impl FnMut(RequestId, &Data) -> Option<Data>,
) {
    let mut replaced = |payload: &Payload| match *payload {
        Payload::Hedged { id, ref data, serial } => Some(Payload::Hedged { id, data: replacement(id, data)?, serial }),
        _ => None,
    };
    let mut replace = |payload: &mut Payload| replaced(payload).into_iter().for_each(|new| *payload = new);
    match body {
        Body::Forward(values) => values.iter_mut().for_each(|value| replace(&mut value.payload)),
        Body::Record(requests) => {
            let values = requests.items_mut().filter(|it| includes(it)).filter_map(|it| it.value.as_mut());
            values.for_each(|value| replace(&mut value.payload));
        }
        Body::RecordRun(entries) => {
            let new = entries.ranges().filter_map(|(entry, _)| Some((entry.index, replaced(&entry.payload)?)));
            let mut new: BTreeMap<_, _> = new.collect();
            if !new.is_empty() {
                let with_payload = |entry: &Entry, payload| Arc::new(Entry { payload, ..entry.clone() });
                let updated =
                    entries.iter().map(|it| new.remove(&it.index).map_or(it.clone(), |to| with_payload(it, to)));
                *entries = updated.collect();
            }
        }
        _ => {}
    }
}
