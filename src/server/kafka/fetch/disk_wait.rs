//! Finishes the reads of a fetch that need disk I/O, each on a worker of its disk.
//!
//! This is the only wait during which a fetch holds records or files: those of the reads that have already finished.
//! They count as an unsent response, because the fetch keeps them alive after they have left the log's caches.

use super::pass::FetchPass;
use crate::log::ReadLocation;
use crate::partition::FetchResult;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::transport::disconnect::DisconnectReason;
use crate::server::kafka::transport::memory::{FileCharge, ResponseCharge};

/// A pass with unfinished reads, whose records and files are charged to the client's principal.
pub(crate) struct DiskWait {
    pass: FetchPass,
    /// The size of the records that are in memory.
    held_bytes: usize,
    /// The number of unfinished reads that may return a file range. The others copy their records.
    spare_files: usize,
    memory_charge: ResponseCharge,
    /// The charge for the file ranges of the pass, and for `spare_files`.
    file_charge: FileCharge,
}

impl DiskWait {
    /// Charges a pass whose records have been selected. Nothing may be awaited between the pass and this call.
    pub(crate) fn start(context: &RequestContext, mut pass: FetchPass) -> Result<Self, DisconnectReason> {
        let mut held_bytes = 0;
        let mut held_files = 0;
        let mut unfinished = 0;
        for fetched in pass.outcomes.iter().flat_map(|(_, outcome)| outcome) {
            held_bytes += memory_bytes(fetched);
            held_files += usize::from(matches!(fetched.records, ReadLocation::File(..)));
            unfinished += usize::from(fetched.is_incomplete());
        }
        let spare_files = pass.max_files(context).saturating_sub(held_files).min(unfinished);
        let memory_charge = charge_memory(context, held_bytes)?;
        let file_charge = context.client.memory.charge_files(held_files + spare_files);
        Ok(Self { pass, held_bytes, spare_files, memory_charge, file_charge })
    }

    /// Runs the unfinished reads in order. The caller must hand the response to its connection without waiting again.
    pub(crate) async fn finish(self, context: &RequestContext) -> Result<FetchPass, DisconnectReason> {
        let Self { mut pass, mut held_bytes, mut spare_files, mut memory_charge, file_charge } = self;
        let owner = context.client.owner();
        for (tag, outcome) in std::mem::take(&mut pass.outcomes) {
            let outcome = match outcome {
                Ok(fetched) if fetched.is_incomplete() => {
                    // A copy is charged before it is made, so that other fetches already find less room.
                    let must_copy = spare_files == 0;
                    let copied_bytes = if must_copy { fetched.spec.max_bytes } else { 0 };
                    drop(memory_charge);
                    memory_charge = charge_memory(context, held_bytes + copied_bytes)?;

                    let read = if must_copy { FetchResult::load } else { FetchResult::complete };
                    let completed = fetched.run_on_reader(owner, read).await;
                    if let Ok(fetched) = &completed {
                        held_bytes += memory_bytes(fetched);
                        spare_files -= usize::from(matches!(fetched.records, ReadLocation::File(..)));
                    }
                    completed
                }
                outcome => outcome,
            };
            pass.outcomes.push((tag, outcome));
        }
        drop((memory_charge, file_charge));
        Ok(pass)
    }
}

fn charge_memory(context: &RequestContext, bytes: usize) -> Result<ResponseCharge, DisconnectReason> {
    context.client.memory.charge_response(bytes).ok_or(DisconnectReason::TooManyUnreadResponses)
}

/// Returns the size of a result's records if they are in memory.
fn memory_bytes(fetched: &FetchResult) -> usize {
    if let ReadLocation::Memory(slice) = &fetched.records { slice.size } else { 0 }
}
