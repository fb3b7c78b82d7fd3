//! Why a command was refused or not decided in time: an error code for programs and a message for people.

use std::collections::BTreeMap;
use std::fmt;

use crate::broker::SubmitError;
use crate::controller::{PartitionOutcome, Refused};
use crate::metadata::topics::NAME_LEN_MAX;
use crate::wire::{ErrorCode, Text};

/// A refusal of a whole command, or of a part of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Declined {
    pub code: ErrorCode,
    pub message: Text,
}

impl Declined {
    pub fn new(code: ErrorCode, message: impl Into<Text>) -> Self {
        Self { code, message: message.into() }
    }

    /// Kafka's message for the code, followed by the details known here. `why` begins with a common noun.
    pub fn explained(code: ErrorCode, why: impl fmt::Display) -> Self {
        Self::new(code, code.explained(why))
    }
}

/// The outcome of each item of a request: either it was declined here, or the controller has decided about it.
/// `decided` is in the order in which the controller was asked.
pub fn outcomes<T, D>(
    wanted: Vec<Result<T, Declined>>,
    decided: Result<Vec<D>, Declined>,
) -> impl Iterator<Item = Result<D, Declined>> {
    let mut decided = decided.map(Vec::into_iter);
    wanted.into_iter().map(move |wanted| match (wanted, &mut decided) {
        (Err(declined), _) => Err(declined),
        (Ok(_), Ok(decided)) => Ok(decided.next().expect("the controller answers for everything it was asked for")),
        (Ok(_), Err(declined)) => Err(declined.clone()),
    })
}

/// Rejects topic names that are too long to exist, for commands that carry a copy of the name for every partition.
pub fn check_topic_lengths<'a>(mut names: impl Iterator<Item = &'a Text>) -> Result<(), Declined> {
    let is_too_long = names.any(|name| name.as_bytes().len() > NAME_LEN_MAX);
    let error =
        || Declined::new(ErrorCode::InvalidTopicException, format!("A topic name exceeds {NAME_LEN_MAX} bytes."));
    if is_too_long { Err(error()) } else { Ok(()) }
}

/// An outcome as the error code and message of a response.
pub fn told(outcome: Result<(), Declined>) -> (ErrorCode, Option<Text>) {
    match outcome {
        Ok(()) => (ErrorCode::None, None),
        Err(Declined { code, message }) => (code, Some(message)),
    }
}

/// What the controller says of partitions, topic by topic. `part` makes what a response holds for one partition.
pub fn by_topic<P>(
    decided: Vec<PartitionOutcome>,
    part: impl Fn(i32, ErrorCode, Option<Text>) -> P,
) -> impl Iterator<Item = (Text, Vec<P>)> {
    let mut topics: BTreeMap<String, Vec<P>> = BTreeMap::new();
    for PartitionOutcome { topic, partition, outcome } in decided {
        let (code, message) = told(outcome.map_err(|refused| Declined::from(&refused)));
        topics.entry(topic).or_default().push(part(partition.0, code, message));
    }
    topics.into_iter().map(|(topic, parts)| (topic.into(), parts))
}

impl From<&Refused> for Declined {
    fn from(refused: &Refused) -> Self {
        Self::new(ErrorCode::from_number(refused.refusal.code()), refused.message.as_str())
    }
}

impl From<SubmitError> for Declined {
    fn from(error: SubmitError) -> Self {
        match &error {
            SubmitError::Refused(refused) => refused.into(),
            SubmitError::Unknown(_) | SubmitError::NotReady(_) => Self::explained(ErrorCode::RequestTimedOut, &error),
        }
    }
}
