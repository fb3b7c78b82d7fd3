//! Reconstructs the metadata as it was at a given time.

use std::sync::Arc;

use tonic::Status;

use super::replay::{Reader, Step};
use crate::base::clock::WallMillis;
use crate::grpc::join_hints;
use crate::metadata::Image;

/// Returns the metadata at `time`, or the latest metadata. Fails if the history does not cover that time.
pub(super) async fn image_at(reader: &Reader, time: Option<WallMillis>) -> Result<Arc<Image>, Status> {
    let segments = reader.segments();
    let Some(position) = segments.iter().rposition(|it| time.is_none_or(|time| it.start <= time)) else {
        return Err(before_start(segments.first().map(|it| it.start).unwrap_or_default()));
    };
    let mut replay = reader.replay_segment(&segments[position]);
    let mut state = None;
    let mut known_until = segments[position].start;
    while let Some(step) = replay.next().await? {
        match step {
            Step::Snapshot { image, .. } => state = Some(image),
            Step::Change(change) if time.is_some_and(|time| change.time > time) => return Ok(change.before),
            Step::Change(change) => (state, known_until) = (Some(change.after), change.time),
        }
    }
    let state = state.ok_or_else(|| Status::unavailable("the controller sent an empty history"))?;
    if let Some(next) = segments.get(position + 1).filter(|it| !it.follows(state.applied()) && time > Some(known_until))
    {
        let from = known_until.to_rfc3339();
        let to = next.start.to_rfc3339();
        let message = format!("the history has a gap from {from} to {to}");
        return Err(Status::invalid_argument(join_hints(message, ["choose a time outside the gap"])));
    }
    Ok(state)
}

pub(super) fn before_start(start: WallMillis) -> Status {
    let message = format!("the history begins at {}", start.to_rfc3339());
    Status::invalid_argument(join_hints(message, ["choose a later time"]))
}
