//! A message of a recording: its description, its fields and its purpose.

use std::fmt::{self, Write};
use std::sync::Arc;

use serde::Serialize;

use crate::trace::{Event, Packet};

/// The fields of a message are truncated after this many bytes. A message may hold megabytes.
const FIELDS_BYTES_MAX: usize = 1200;

#[derive(Debug, Serialize)]
pub(super) struct Message {
    pub(super) from: u64,
    to: u64,
    purpose: Purpose,
    /// The encoded size. It is `None` if the message was sent before the window.
    pub(super) bytes: Option<usize>,
    /// The description in a transcript, which starts with the message's name.
    text: String,
    /// The message's `Debug` form, which every engine has.
    fields: String,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Purpose {
    Vote,
    Entries,
    Acknowledgement,
    Other,
}

/// Identifies a message while it is in flight.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MessageKey {
    /// All copies of a packet share the memory of their message.
    Address(usize),
    /// A trace has only the ends and the description of a snapshot transfer's message.
    Transfer(u64, u64, String),
}

impl Message {
    /// Returns the message that the event sends, delivers or loses.
    pub(super) fn of(event: &Event) -> Option<(MessageKey, Message)> {
        match event {
            Event::Sent(packet) | Event::Received(packet) | Event::Dropped(packet, _) => {
                Some((MessageKey::Address(Arc::as_ptr(&packet.message).addr()), Message::of_packet(packet)))
            }
            Event::TransferSent(from, to, text)
            | Event::TransferReceived(from, to, text)
            | Event::TransferDropped(from, to, text, _) => {
                let (from, to, text) = (from.0, to.0, text.clone());
                let key = MessageKey::Transfer(from, to, text.clone());
                Some((key, Message { from, to, purpose: Purpose::Other, bytes: None, text, fields: String::new() }))
            }
            _ => None,
        }
    }

    fn of_packet(packet: &Packet) -> Message {
        let message = &*packet.message;
        let purpose = if message.is_vote() {
            Purpose::Vote
        } else if message.carried_entries().is_some_and(|carried| !carried.entries.is_empty()) {
            Purpose::Entries
        } else if !message.claims().entries.is_empty() {
            Purpose::Acknowledgement
        } else {
            Purpose::Other
        };
        let (from, to) = (packet.from.0, packet.to.0);
        Message { from, to, purpose, bytes: None, text: message.describe(), fields: fields(message) }
    }
}

fn fields(message: &dyn fmt::Debug) -> String {
    let mut text = BoundedText(String::new());
    if write!(text, "{message:?}").is_err() {
        text.0.push('…');
    }
    text.0
}

/// A text that fails the formatting when it is full.
struct BoundedText(String);

impl Write for BoundedText {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        if self.0.len() + more.len() > FIELDS_BYTES_MAX {
            return Err(fmt::Error);
        }
        self.0.push_str(more);
        Ok(())
    }
}
