//! Remembers the replies to recent commands, so that a command that is sent again returns its first result.
//!
//! A broker gives each user's change an id, and the entry that commits the change holds a [`Receipt`] with that id and
//! the reply. Every controller collects the receipts of the entries that it applies, so a new active controller knows
//! what its predecessor has committed. They are in neither the image nor the snapshots.
//!
//! 1. A command whose receipt is in the window, or in the entry that is being built, is not decided again.
//! 2. A command without a receipt is decided only if the window covers every entry that could hold one. This also
//!    applies to a first attempt, which the network may deliver long after its resend.
//! 3. A resend gets a receipt even if it changes nothing. Otherwise, a late first attempt could take effect after the
//!    client was notified that the command had failed.
//! 4. A first attempt that changes nothing gets no receipt. If it is resent, no client has seen its reply, so the
//!    resend is decided on the current metadata.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::base::ids::{CommandId, MetadataIndex};
use crate::base::sync::Mutex;
use crate::controller::codec::{decode_reply, encode_rejection, encode_reply};
use crate::controller::{Rejection, Reply};
use crate::grpc::controller as proto;
use crate::metadata::codec::{MalformedRecord, decode_command_id};
use crate::metadata::record::Receipt;

/// A larger reply is left out of its receipt, because every node receives it. This is enough for about 200 new topics.
const MAX_REPLY_BYTES: usize = 16 * 1024;

/// The number of receipts in the window. It must cover the commands of the few seconds that a failover takes.
const MAX_RECEIPTS: usize = 8192;

/// The total size of the replies in the window.
const MAX_WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// One of a broker's attempts to get a user's change decided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandAttempt {
    pub id: CommandId,
    /// No entry up to this index contains the command.
    pub after: MetadataIndex,
    /// Whether an earlier attempt may have taken effect, or still may.
    pub is_resend: bool,
}

impl CommandAttempt {
    pub fn decode(message: &proto::CommandAttempt) -> Result<Self, MalformedRecord> {
        let id = decode_command_id(&message.command_id)?;
        Ok(Self { id, after: MetadataIndex(message.after_index), is_resend: message.is_resend })
    }
}

/// The result of looking for a command in the window.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Lookup {
    /// No applied entry contains the command.
    New,
    Committed {
        index: MetadataIndex,
        reply: Option<Bytes>,
    },
    /// The command may be in an entry that the window does not cover. `applied` is the newest entry.
    TooOld {
        applied: MetadataIndex,
    },
}

/// A shared handle to a controller's window of receipts.
#[derive(Clone, Default)]
pub struct RecentCommands(Arc<Mutex<Window>>);

#[derive(Default)]
struct Window {
    receipts: BTreeMap<CommandId, (MetadataIndex, Option<Bytes>)>,
    /// The keys of `receipts`, oldest first.
    order: VecDeque<CommandId>,
    reply_bytes: usize,
    /// The window has the receipts of all entries after this one.
    complete_after: MetadataIndex,
    applied: MetadataIndex,
}

impl RecentCommands {
    /// Adds the receipts of a committed entry, and drops the oldest ones that no longer fit.
    pub(super) fn apply<'a>(&self, index: MetadataIndex, receipts: impl IntoIterator<Item = &'a Receipt>) {
        let mut window = self.0.lock();
        window.applied = index;
        for receipt in receipts {
            // A slice would keep the whole entry in memory.
            let reply = receipt.reply.as_deref().map(Bytes::copy_from_slice);
            window.reply_bytes += reply.as_ref().map_or(0, Bytes::len);
            window.receipts.insert(receipt.command, (index, reply));
            window.order.push_back(receipt.command);
        }
        while (window.order.len() > MAX_RECEIPTS || window.reply_bytes > MAX_WINDOW_BYTES)
            && let Some(oldest) = window.order.pop_front()
        {
            if let Some((dropped_at, reply)) = window.receipts.remove(&oldest) {
                window.reply_bytes -= reply.as_ref().map_or(0, Bytes::len);
                window.complete_after = dropped_at;
            }
        }
    }

    /// Empties the window, because a snapshot has replaced the entries up to `index`.
    pub(super) fn restart_after(&self, index: MetadataIndex) {
        *self.0.lock() = Window { complete_after: index, applied: index, ..Window::default() };
    }

    pub(super) fn find(&self, attempt: CommandAttempt) -> Lookup {
        let window = self.0.lock();
        match window.receipts.get(&attempt.id) {
            Some((index, reply)) => Lookup::Committed { index: *index, reply: reply.clone() },
            None if attempt.after < window.complete_after => Lookup::TooOld { applied: window.applied },
            None => Lookup::New,
        }
    }
}

/// Creates the receipt for a command that has been decided.
pub(super) fn create_receipt(command: CommandId, reply: &Result<Reply, Rejection>) -> Receipt {
    let result = match reply {
        Ok(reply) => encode_reply(reply),
        Err(rejection) => proto::submit_reply::Result::Rejection(encode_rejection(rejection)),
    };
    let message = proto::SubmitReply { index: 0, result: Some(result) };
    let reply = (message.encoded_len() <= MAX_REPLY_BYTES).then(|| Bytes::from(message.encode_to_vec()));
    Receipt { command, reply }
}

/// Decodes the reply of a receipt. Returns `None` if it was left out, or if this release cannot read it.
pub(super) fn stored_reply(reply: Option<Bytes>) -> Option<Result<Reply, Rejection>> {
    let message = proto::SubmitReply::decode(reply?).ok()?;
    decode_reply(message.result).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;
    use crate::controller::RejectionCode;

    fn id(number: u64) -> CommandId {
        CommandId(Uuid(u128::from(number).to_be_bytes()))
    }

    fn find(window: &RecentCommands, number: u64, after: u64) -> Lookup {
        window.find(CommandAttempt { id: id(number), after: MetadataIndex(after), is_resend: false })
    }

    #[test]
    fn the_window_is_bounded_and_knows_which_entries_it_covers() {
        let large = Bytes::from(vec![0; MAX_REPLY_BYTES]);
        for (reply, capacity) in [(None, MAX_RECEIPTS), (Some(large), MAX_WINDOW_BYTES / MAX_REPLY_BYTES)] {
            let window = RecentCommands::default();
            let last = capacity as u64 + 1;
            for number in 1..=last {
                assert_eq!(find(&window, number, 0), Lookup::New);
                window.apply(MetadataIndex(number), [&Receipt { command: id(number), reply: reply.clone() }]);
            }
            assert_eq!(find(&window, 1, 0), Lookup::TooOld { applied: MetadataIndex(last) });
            assert_eq!(find(&window, 2, 0), Lookup::Committed { index: MetadataIndex(2), reply });
            assert_eq!(find(&window, last + 1, 1), Lookup::New);

            window.restart_after(MetadataIndex(last + 5));
            assert_eq!(find(&window, 2, last + 4), Lookup::TooOld { applied: MetadataIndex(last + 5) });
            assert_eq!(find(&window, last + 1, last + 5), Lookup::New);
        }
    }

    #[test]
    fn a_receipt_holds_only_a_small_reply() {
        let rejection = |length| Err(Rejection { code: RejectionCode::InvalidRequest, message: "x".repeat(length) });
        for reply in [Ok(Reply::Done), rejection(10)] {
            assert_eq!(stored_reply(create_receipt(id(1), &reply).reply), Some(reply));
        }
        assert_eq!(create_receipt(id(1), &rejection(MAX_REPLY_BYTES)).reply, None);
    }
}
