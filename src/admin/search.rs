//! Filters the records of a `Records/Consume` call by a substring or a key, and counts what it has scanned.

use std::time::Duration;

use bytes::Bytes;
use memchr::memmem::Finder;
use tokio::time::Instant;
use tonic::Status;

use crate::client::ConsumedRecord;
use crate::grpc::admin::{ConsumeRecordsRequest, DecodedData, RecordSearch, SearchProgress};

/// The length of the text or the key that a search looks for. The caller chooses it, and it is compared with
/// every record.
const MAX_SEARCH_TEXT_BYTES: usize = 1024;

/// A search that does not follow stops at either of these, so that one request cannot read a whole disk.
const MAX_SEARCH_BYTES: u64 = 1024 * 1024 * 1024;
const MAX_SEARCH_TIME: Duration = Duration::from_secs(60);

/// A record, with the JSON of the parts that have been decoded.
pub(super) struct Candidate {
    pub consumed: ConsumedRecord,
    pub decoded_key: Option<DecodedData>,
    pub decoded_value: Option<DecodedData>,
}

impl Candidate {
    pub fn new(consumed: ConsumedRecord) -> Self {
        Self { consumed, decoded_key: None, decoded_value: None }
    }

    pub fn json_bytes(&self) -> usize {
        self.decoded_key.iter().chain(&self.decoded_value).map(|decoded| decoded.json.len()).sum()
    }

    /// Returns whether `key` is the record's key, as bytes or as it is printed. A string needs no quotes.
    fn has_key(&self, key: &[u8]) -> bool {
        let is_printed_as_key = |DecodedData { json, .. }: &DecodedData| {
            json.as_bytes() == key || serde_json::from_str::<String>(json).is_ok_and(|text| text.as_bytes() == key)
        };
        self.consumed.record.key.as_deref() == Some(key) || self.decoded_key.as_ref().is_some_and(is_printed_as_key)
    }
}

/// One search in progress. A record must have the key and contain the text, as far as they are set.
pub(super) struct Search {
    key: Option<Bytes>,
    finder: Option<Finder<'static>>,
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
        if request.search.is_none() && request.key.is_none() {
            return Ok(None);
        }
        let RecordSearch { text, in_keys, in_values, in_headers } = request.search.clone().unwrap_or_default();
        if !request.group.is_empty() {
            return Err(Status::invalid_argument("a member of a group cannot search, because it would skip records"));
        }
        if request.search.is_some() && !(1..=MAX_SEARCH_TEXT_BYTES).contains(&text.len()) {
            return Err(Status::invalid_argument(format!("the search text needs 1 to {MAX_SEARCH_TEXT_BYTES} bytes")));
        }
        if request.key.as_ref().is_some_and(|key| key.len() > MAX_SEARCH_TEXT_BYTES) {
            return Err(Status::invalid_argument(format!("the key may have at most {MAX_SEARCH_TEXT_BYTES} bytes")));
        }
        let in_all = request.search.is_some() && !(in_keys || in_values || in_headers);
        Ok(Some(Self {
            key: request.key.clone(),
            finder: request.search.is_some().then(|| Finder::new(&text[..]).into_owned()),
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

    pub fn reads_keys(&self) -> bool {
        self.in_keys || self.key.is_some()
    }

    pub fn reads_values(&self) -> bool {
        self.in_values
    }

    /// Scans records until the search is finished, and returns those that match.
    pub fn filter(&mut self, records: Vec<Candidate>) -> Vec<Candidate> {
        let mut matches = Vec::new();
        for candidate in records {
            self.progress.is_limit_reached = self.max_bytes.is_some_and(|max| self.progress.scanned_bytes >= max);
            if self.progress.is_limit_reached {
                break;
            }
            self.progress.scanned_records += 1;
            self.progress.scanned_bytes += (candidate.consumed.size() + candidate.json_bytes()) as u64;
            if self.is_match(&candidate) {
                matches.push(candidate);
                self.remaining_matches -= 1;
                if self.remaining_matches == 0 {
                    break;
                }
            }
        }
        matches
    }

    fn is_match(&self, candidate: &Candidate) -> bool {
        if self.key.as_ref().is_some_and(|key| !candidate.has_key(key)) {
            return false;
        }
        let Some(finder) = &self.finder else { return true };
        let contains = |field: Option<&[u8]>| field.is_some_and(|field| finder.find(field).is_some());
        let in_json = |decoded: &Option<DecodedData>| contains(decoded.as_ref().map(|it| it.json.as_bytes()));
        let record = &candidate.consumed.record;
        let mut headers = record.headers.clone();
        (self.in_keys && (contains(record.key.as_deref()) || in_json(&candidate.decoded_key)))
            || (self.in_values && (contains(record.value.as_deref()) || in_json(&candidate.decoded_value)))
            || (self.in_headers && headers.any(|it| contains(Some(&it.key[..])) || contains(it.value.as_deref())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{LeaderEpoch, ProducerEpoch, ProducerId};
    use crate::record::{BatchBuilder, Record};

    fn record() -> Candidate {
        let builder = BatchBuilder::transactional(ProducerId(1), ProducerEpoch(0), 0);
        let batch = builder.record(WallMillis(0), None, None, &[]).build();
        let record = batch.decode_records(1024).unwrap().next().unwrap().unwrap();
        let record = Record { key: Some("k1".into()), value: Some("paid".into()), ..record };
        Candidate::new(ConsumedRecord { record, has_append_time: false, leader_epoch: LeaderEpoch(0) })
    }

    #[test]
    fn a_key_matches_exactly_and_decoded_parts_are_searched() {
        let matches = |key: Option<&'static str>, text: Option<&'static str>| {
            let search = text.map(|text| RecordSearch { text: text.into(), ..Default::default() });
            let request = ConsumeRecordsRequest { search, key: key.map(Bytes::from), ..Default::default() };
            let decoded = |json: &str| Some(DecodedData { schema_id: 1, json: json.to_owned() });
            let candidate = Candidate { decoded_key: decoded("\"ada\""), decoded_value: decoded("[7]"), ..record() };
            Search::from_request(&request).unwrap().unwrap().filter(vec![candidate]).len() == 1
        };
        for key in ["k1", "ada", "\"ada\""] {
            assert!(matches(Some(key), None), "{key}");
        }
        assert!(!matches(Some("k"), None) && !matches(Some(""), None));
        assert!(matches(None, Some("[7")) && matches(None, Some("ad")) && matches(Some("k1"), Some("paid")));
        assert!(!matches(Some("k1"), Some("8")) && !matches(Some("k2"), Some("paid")));
    }

    #[test]
    fn empty_headers_count_towards_the_limit_on_bytes() {
        let headers = vec![("", None); 1000];
        let batch = BatchBuilder::new().record(WallMillis(0), None, None, &headers).build();
        let record = batch.records().unwrap().next().unwrap().unwrap();
        let consumed = || {
            Candidate::new(ConsumedRecord {
                record: record.clone(),
                has_append_time: false,
                leader_epoch: LeaderEpoch(0),
            })
        };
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
            search.progress.scanned_bytes = MAX_SEARCH_BYTES - record().consumed.size() as u64 - 1;
            assert_eq!(search.filter(vec![record(), record(), record()]).len(), expected_matches);
            assert_eq!([search.progress.is_limit_reached, search.deadline.is_some()], [!follow; 2]);
        }
    }
}
