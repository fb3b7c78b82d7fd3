//! One pass over the partitions of a session: finds what the reader has to be sent.

use std::sync::Arc;

use tokio::time::Instant;

use super::session::{Place, Session, Wanted};
use crate::log::Located;
use crate::partition::{FetchFrom, Fetched, Isolation, Partition, PartitionError, Watch};
use crate::server::kafka::partitions;
use crate::server::kafka::request_context::RequestContext;

/// The parameters of a request that apply to all its partitions.
#[derive(Clone, Copy)]
pub struct Terms {
    pub isolation: Isolation,
    pub bytes_max: usize,
    /// Until then, errors that point to a leader that may just have died are held back.
    pub held_until: Instant,
}

/// The result of one pass over the partitions that are due.
#[derive(Default)]
pub struct Look {
    /// In the order of the answer, without partitions that have nothing new.
    pub outcomes: Vec<(u32, Result<Fetched, PartitionError>)>,
    pub bytes: usize,
    /// There is an error or a diverging epoch, which is answered without waiting for more.
    pub is_urgent: bool,
    /// Some outcome is OFFSET_OUT_OF_RANGE.
    pub has_out_of_range: bool,
    /// Some records have to be looked up on disk first: it is not known yet how many there are.
    pub has_cold: bool,
    /// Some outcomes have to be completed by a worker.
    pub is_incomplete: bool,
    /// Some errors are held back, see [`Terms::held_until`].
    pub has_held: bool,
}

impl Session {
    /// Reads every partition that is due, once. With `watches`, `news` reports whatever changes after this pass.
    pub fn look(&mut self, context: &RequestContext, terms: &Terms, watches: bool) -> Look {
        for tag in self.news.take() {
            self.make_due(tag); // if the tag was reused, another one is read needlessly
        }
        let view = context.view();
        let mut look = Look::default();
        let mut due = std::mem::take(&mut self.due);
        due.retain(|tag| {
            let Some(place) = self.places[*tag as usize].as_mut() else {
                self.free.push(*tag); // only now, because `due` still referred to it
                return false;
            };
            if watches && place.watch.is_none() {
                place.watch = Some(Watch::new(*tag, &self.news));
            }
            let from = place.from(terms, look.bytes);
            let named = place.key.named(self.uses_ids);
            let found = view.topic(named);
            let partition = found.and_then(|topic| partitions::partition(context, topic, place.key.index));
            let outcome = match &partition {
                Ok(partition) => partition.fetch(&from, place.watch.as_ref()),
                Err(error) => Err(error.clone()),
            };
            if is_held(&partition, &outcome, terms) {
                look.has_held = true;
            } else {
                look.note(&outcome, from.max_bytes);
            }
            if watches && let Some(fetched) = place.knows(&outcome, terms.isolation) {
                place.is_due = place.wanted.offset < fetched.readable_end(terms.isolation); // it did not fit
                return place.is_due;
            }
            look.outcomes.push((*tag, outcome));
            true
        });
        self.due = due;
        look
    }
}

impl Place {
    /// What to ask of the partition after `bytes_read` bytes have been read of others.
    fn from(&self, terms: &Terms, bytes_read: usize) -> FetchFrom {
        let Wanted { offset, bytes_max, leader_epoch, last_fetched_epoch } = self.wanted;
        let max_bytes = bytes_max.min(terms.bytes_max.saturating_sub(bytes_read));
        let (min_one, isolation) = (bytes_read == 0, terms.isolation);
        FetchFrom { offset, max_bytes, min_one, leader_epoch, last_fetched_epoch, isolation }
    }

    /// The outcome, if the reader would learn nothing new from it.
    fn knows<'a>(&self, outcome: &'a Result<Fetched, PartitionError>, isolation: Isolation) -> Option<&'a Fetched> {
        let fetched = outcome.as_ref().ok().filter(|fetched| fetched.diverging.is_none())?;
        let is_empty = fetched.records.size() == 0 && !matches!(fetched.records, Located::Cold(_));
        (is_empty && self.told == Some((fetched.readable_end(isolation), fetched.log_start))).then_some(fetched)
    }
}

impl Look {
    fn note(&mut self, outcome: &Result<Fetched, PartitionError>, max_bytes: usize) {
        match outcome {
            Err(error) => {
                self.is_urgent = true;
                self.has_out_of_range |= *error == PartitionError::OffsetOutOfRange;
            }
            Ok(fetched) => {
                self.is_urgent |= fetched.diverging.is_some();
                self.is_incomplete |= fetched.is_incomplete();
                self.bytes += fetched.records.size();
                if matches!(fetched.records, Located::Cold(_)) {
                    self.has_cold = true;
                    self.bytes += max_bytes.max(1); // an upper bound, and never 0: there are records
                }
            }
        }
    }
}

/// Whether an outcome is kept back, because it would send the client to a leader that may just have died.
fn is_held(
    partition: &Result<Arc<Partition>, PartitionError>,
    outcome: &Result<Fetched, PartitionError>,
    terms: &Terms,
) -> bool {
    let (Ok(partition), Err(PartitionError::NotLeader { .. })) = (partition, outcome) else { return false };
    partition.awaits_leader() && Instant::now() < terms.held_until
}
