//! The error that handlers return to clients when a request is rejected or times out.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use crate::base::quote::shorten;
use crate::broker::SubmitError;
use crate::controller::{PartitionOutcome, Rejection, RejectionCode};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::topics::MAX_NAME_LEN;

/// Maximum length of an error's message, which may repeat a client's input.
const MAX_API_ERROR_BYTES: usize = 8 * 1024;

/// A Kafka error code with a message, for an entire request or for one of its items.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ApiError {
    pub code: ErrorCode,
    pub message: Text,
}

impl ApiError {
    pub fn new(code: ErrorCode, message: impl Into<Text>) -> Self {
        let message: Text = message.into();
        if let Cow::Owned(shortened) = shorten(&message, MAX_API_ERROR_BYTES) {
            return Self { code, message: shortened.into() };
        }
        Self { code, message }
    }

    /// Creates an error with Kafka's message for `code`, followed by `reason`. The first letter of `reason` is
    /// capitalised, so it must not start with a case-sensitive name.
    pub fn with_reason(code: ErrorCode, reason: impl fmt::Display) -> Self {
        Self::new(code, code.explained(reason))
    }
}

/// Returns one outcome per request item: its local error if it has one, or else the controller's result. `results` has
/// one entry for each item without a local error, in the same order.
pub(crate) fn merge_results<T, D>(
    items: Vec<Result<T, ApiError>>,
    results: Result<Vec<D>, ApiError>,
) -> impl Iterator<Item = Result<D, ApiError>> {
    let mut results = results.map(Vec::into_iter);
    items.into_iter().map(move |item| match (item, &mut results) {
        (Err(error), _) => Err(error),
        (Ok(_), Ok(results)) => Ok(results.next().expect("the controller should return one result per item")),
        (Ok(_), Err(error)) => Err(error.clone()),
    })
}

/// Rejects topic names that are too long. This limits memory use, as a name may be copied for each partition.
pub(crate) fn check_topic_lengths<'a>(mut names: impl Iterator<Item = &'a Text>) -> Result<(), ApiError> {
    let is_too_long = names.any(|name| name.as_bytes().len() > MAX_NAME_LEN);
    let error =
        || ApiError::new(ErrorCode::InvalidTopicException, format!("A topic name exceeds {MAX_NAME_LEN} bytes."));
    if is_too_long { Err(error()) } else { Ok(()) }
}

/// Converts an outcome to the error code and message fields of a response.
pub(crate) fn error_fields(outcome: Result<(), ApiError>) -> (ErrorCode, Option<Text>) {
    match outcome {
        Ok(()) => (ErrorCode::None, None),
        Err(ApiError { code, message }) => (code, Some(message)),
    }
}

/// Groups the controller's per-partition results by topic. The closure `part` builds a partition's response entry.
pub(crate) fn group_by_topic<P>(
    results: Vec<PartitionOutcome>,
    part: impl Fn(i32, ErrorCode, Option<Text>) -> P,
) -> impl Iterator<Item = (Text, Vec<P>)> {
    let mut topics: BTreeMap<String, Vec<P>> = BTreeMap::new();
    for PartitionOutcome { topic, partition, outcome } in results {
        let (code, message) = error_fields(outcome.map_err(|rejection| ApiError::from(&rejection)));
        topics.entry(topic).or_default().push(part(partition.0, code, message));
    }
    topics.into_iter().map(|(topic, parts)| (topic.into(), parts))
}

impl From<&Rejection> for ApiError {
    fn from(rejection: &Rejection) -> Self {
        Self::new(ErrorCode::from_number(rejection.code.number()), rejection.message.as_str())
    }
}

impl From<SubmitError> for ApiError {
    fn from(error: SubmitError) -> Self {
        match &error {
            // Kafka returns this code only from recent versions of three APIs, so other callers would not retry it.
            SubmitError::Rejected(rejection) if rejection.code == RejectionCode::ThrottlingQuotaExceeded => {
                Self::new(ErrorCode::RequestTimedOut, rejection.message.as_str())
            }
            SubmitError::Rejected(rejection) => rejection.into(),
            SubmitError::Unknown(_) | SubmitError::NotReady(_) => Self::with_reason(ErrorCode::RequestTimedOut, &error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_found_no_room_is_reported_as_a_timeout() {
        let rejection = Rejection { code: RejectionCode::ThrottlingQuotaExceeded, message: "Not sent.".to_owned() };
        let error = ApiError::from(SubmitError::Rejected(rejection));
        assert_eq!(error, ApiError::new(ErrorCode::RequestTimedOut, "Not sent."));
    }
}
