//! Checks that replaying each controller's metadata history gives its image, apart from credentials and the
//! metadata of tiered storage (I26).

use std::path::Path;
use std::sync::Arc;

use dohle::metadata::{Image, MetadataRecord, snapshot};
use dohle::quorum::{SegmentDecoder, Step};

use super::node::NodeHost;

/// Returns an error if a history is wrong, or else a message if a history has not caught up yet.
pub fn check(hosts: &[&NodeHost]) -> Result<Option<String>, String> {
    for host in hosts {
        let problem = |reason: &str| format!("the metadata history of {} {reason}", host.name);
        let Some(image) = host.node().and_then(|node| node.controller.get().ok().map(|it| it.image())) else {
            return Ok(Some(problem("has no controller")));
        };
        let replayed = replay(host).map_err(|reason| problem(&reason))?;
        if replayed.applied() != image.applied() {
            return Ok(Some(problem("is not at the index of the image")));
        }
        if !matches(&replayed, &image) {
            return Err(problem("differs from the image"));
        }
    }
    Ok(None)
}

/// Replays all segments, and returns the last state.
fn replay(host: &NodeHost) -> Result<Arc<Image>, String> {
    let mut decoders = Vec::new();
    host.machine.disk.visit_files(Path::new("/data/history"), |path, bytes| {
        if path.extension().is_some_and(|it| it == "history") {
            let mut decoder = SegmentDecoder::default();
            decoder.push(bytes);
            decoders.push(decoder);
        }
    });
    let mut last: Option<Arc<Image>> = None;
    for mut decoder in decoders {
        while let Some(step) = decoder.next_step().map_err(|error| format!("is corrupt: {error}"))? {
            last = Some(match step {
                Step::Snapshot { image, is_gap: false, .. } if last.as_ref().is_some_and(|it| !matches(it, &image)) => {
                    return Err(format!("has an unmarked gap before entry {}", image.applied().0));
                }
                Step::Snapshot { image, .. } => image,
                Step::Change(change) => change.after,
            });
        }
    }
    Ok(last.unwrap_or_default())
}

/// Returns whether `replayed` equals `image` without its salts, its keys, the credentials of its mirrors and
/// the metadata of tiered storage.
fn matches(replayed: &Image, image: &Image) -> bool {
    let kept =
        snapshot::records_without_source_credentials(image).filter(|it| !matches!(it, MetadataRecord::Remote(_)));
    snapshot::records(replayed).eq(kept.map(|mut record| {
        if let MetadataRecord::CredentialChanged { credential: Some(it), .. } = &mut record {
            (it.salt, it.stored_key, it.server_key) = (Vec::new(), Vec::new(), Vec::new());
        }
        record
    }))
}
