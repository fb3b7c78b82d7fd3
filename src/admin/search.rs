//! Filters the records of a `Records/Consume` call by a substring, and counts what it has scanned.

use std::time::Duration;

use memchr::memmem::Finder;
use tokio::time::Instant;
use tonic::Status;

use crate::client::ConsumedRecord;
use crate::grpc::admin::{ConsumeRecordsRequest, RecordSearch, SearchProgress};
use crate::record::Record;

/// The length of the text that a search looks for. The caller chooses it, and it is compared with every record.
const MAX_SEARCH_TEXT_BYTES: usize = 1024;

/// A search that does not follow stops at either of these, so that one request cannot read a whole disk.
const MAX_SEARCH_BYTES: u64 = 1024 * 1024 * 1024;
const MAX_SEARCH_TIME: Duration = Duration::from_secs(60);

/// One search in progress.
pub(super) struct Search {
    finder: Finder<'static>,
    in_keys: bool,
    in_values: bool,
    in_headers: bool,
    remaining_matches: u64,
    /// The limits on bytes and time. A search that follows has neither.
    max_bytes: Option<u64>,
    pub deadline: Option<Instant>,
    pub progress: SearchProgress,
}

impl Search {
    /// Validates the request's search. Returns `None` if it has none.
    pub fn from_request(request: &ConsumeRecordsRequest) -> Result<Option<Self>, Status> {
        let Some(RecordSearch { text, in_keys, in_values, in_headers }) = request.search.clone() else {
            return Ok(None);
        };
        if !request.group.is_empty() {
            return Err(Status::invalid_argument("a member of a group cannot search, because it would skip records"));
        }
        if !(1..=MAX_SEARCH_TEXT_BYTES).contains(&text.len()) {
            return Err(Status::invalid_argument(format!("the search text needs 1 to {MAX_SEARCH_TEXT_BYTES} bytes")));
        }
        let in_all = !(in_keys || in_values || in_headers);
        Ok(Some(Self {
            finder: Finder::new(&text[..]).into_owned(),
            in_keys: in_keys || in_all,
            in_values: in_values || in_all,
            in_headers: in_headers || in_all,
            remaining_matches: request.max_records.unwrap_or(u64::MAX),
            max_bytes: (!request.follow).then_some(MAX_SEARCH_BYTES),
            deadline: (!request.follow).then(|| Instant::now() + MAX_SEARCH_TIME),
            progress: SearchProgress::default(),
        }))
    }

    pub fn is_finished(&self) -> bool {
        self.remaining_matches == 0 || self.progress.is_limit_reached
    }

    /// Scans records until the search is finished, and returns those that match.
    pub fn filter(&mut self, records: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
        let mut matches = Vec::new();
        for consumed in records {
            self.progress.is_limit_reached = self.max_bytes.is_some_and(|max| self.progress.scanned_bytes >= max);
            if self.progress.is_limit_reached {
                break;
            }
            self.progress.scanned_records += 1;
            self.progress.scanned_bytes += consumed.size() as u64;
            if self.is_match(&consumed.record) {
                matches.push(consumed);
                self.remaining_matches -= 1;
                if self.remaining_matches == 0 {
                    break;
                }
            }
        }
        matches
    }

    fn is_match(&self, record: &Record) -> bool {
        let contains = |field: Option<&[u8]>| field.is_some_and(|field| self.finder.find(field).is_some());
        let mut headers = record.headers.clone();
        (self.in_keys && contains(record.key.as_deref()))
            || (self.in_values && contains(record.value.as_deref()))
            || (self.in_headers && headers.any(|it| contains(Some(&it.key[..])) || contains(it.value.as_deref())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{ProducerEpoch, ProducerId};
    use crate::record::BatchBuilder;

    fn record() -> ConsumedRecord {
        let builder = BatchBuilder::transactional(ProducerId(1), ProducerEpoch(0), 0);
        let batch = builder.record(WallMillis(0), None, None, &[]).build();
        let record = batch.decode_records(1024).unwrap().next().unwrap().unwrap();
        ConsumedRecord { record: Record { value: Some("paid".into()), ..record }, has_append_time: false }
    }

    #[test]
    fn empty_headers_count_towards_the_limit_on_bytes() {
        let headers = vec![("", None); 1000];
        let batch = BatchBuilder::new().record(WallMillis(0), None, None, &headers).build();
        let record = batch.records().unwrap().next().unwrap().unwrap();
        let consumed = || ConsumedRecord { record: record.clone(), has_append_time: false };
        let search = Some(RecordSearch { text: "ai".into(), ..Default::default() });
        let request = ConsumeRecordsRequest { search, ..Default::default() };
        let mut search = Search::from_request(&request).unwrap().unwrap();
        search.progress.scanned_bytes = MAX_SEARCH_BYTES - 10_000;
        assert!(search.filter(vec![consumed(), consumed()]).is_empty());
        assert_eq!((search.progress.scanned_records, search.progress.is_limit_reached), (1, true));
    }

    #[test]
    fn only_a_search_that_does_not_follow_has_limits() {
        for (follow, expected_matches) in [(false, 2), (true, 3)] {
            let search = Some(RecordSearch { text: "ai".into(), ..Default::default() });
            let request = ConsumeRecordsRequest { search, follow, ..Default::default() };
            let mut search = Search::from_request(&request).unwrap().unwrap();
            search.progress.scanned_bytes = MAX_SEARCH_BYTES - record().size() as u64 - 1;
            assert_eq!(search.filter(vec![record(), record(), record()]).len(), expected_matches);
            assert_eq!([search.progress.is_limit_reached, search.deadline.is_some()], [!follow; 2]);
        }
    }
}
