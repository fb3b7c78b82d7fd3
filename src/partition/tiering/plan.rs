//! Decides what the leader of a tiered partition does next: retention, local retention and uploads (T3, T4).
//!
//! Retention sees one sequence of segments: the remote ones, and then the local ones that end after them. A segment is
//! deleted if it is too old, or if the segments after it reach the size limit on their own. Where a size or a time is
//! not known, the planner assumes the value that deletes less.
//!
//! The planner usually has no segment list, because an idle partition holds none and the store may be down. It then
//! does what the metadata's totals allow, and requests the list only if that could allow more.

use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId, Offset};
use crate::base::mutants::Mutant;
use crate::log::{Retention, SegmentExtent};
use crate::metadata::remote::{Ownership, RemoteLog, RemoteSegments, RemoteStore, UploadId};
use crate::remote::RemoteSegment;

/// A leader's view of its partition at one moment.
#[derive(Clone, Copy)]
pub(in crate::partition) struct Situation<'a> {
    pub now: WallMillis,
    /// Whether this is one of the checks that `log.retention.check.interval.ms` schedules.
    pub is_check_due: bool,
    pub is_enabled: bool,
    pub is_copy_disabled: bool,
    pub retention: Retention,
    pub local_retention: Retention,
    pub local_start: Offset,
    /// The local segments, oldest first. The last one is the active segment.
    pub segments: &'a [SegmentExtent],
    pub high_watermark: Offset,
    pub last_stable: Offset,
    /// The highest start that a client, a mirror or retention has requested.
    pub requested_start: Offset,
    pub remote: Option<RemoteLog>,
    /// The segments of the list that `remote` names, if it has just been loaded.
    pub list: Option<&'a [RemoteSegment]>,
    pub excerpt: Option<ListExcerpt>,
    /// `None` if this broker has no access to the store, or the cluster has no directory in it yet.
    pub store: Option<&'a RemoteStore>,
    pub replicas: &'a [NodeId],
}

/// The two entries of a segment list that the next checks need. An idle partition keeps them instead of the list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::partition) struct ListExcerpt {
    version: Option<UploadId>,
    /// The segment that holds the start.
    oldest: Option<Candidate>,
    /// The end of the segment that holds the local start.
    next_boundary: Option<Boundary>,
}

/// One or more segments that retention deletes together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Candidate {
    end: Offset,
    newest: WallMillis,
    /// A lower bound for the size of the later segments of the same tier.
    later_bytes: u64,
}

/// The end of a remote segment. The store has a producer snapshot for it, so the local start may move there (T6).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Boundary {
    end: Offset,
    /// An upper bound for the index in the segment's id.
    index: MetadataIndex,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::partition) struct Plan {
    /// The start that the partition should have. It takes effect only through `change`.
    pub start: Offset,
    /// The local start, which the leader may adopt at once.
    pub local_start: Offset,
    pub change: Option<MetadataChange>,
    pub transfer: Option<Transfer>,
    /// Why a closed segment cannot be uploaded.
    pub obstacle: Option<Obstacle>,
    /// The time from which a retention check may find something to do. It can be in the past.
    pub check_at: Option<WallMillis>,
    pub excerpt: Option<ListExcerpt>,
}

/// A change to a remote log that needs no access to the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetadataChange {
    AdvanceStart(Offset),
    /// Forgets a segment list whose segments all end at or before this start.
    DropList(Offset),
    /// Gives up the remote records, because tiering has been switched off.
    Remove,
}

/// Work that needs the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transfer {
    /// Loads the segment list for a retention check.
    LoadList,
    /// Uploads the next remote segment. The local segment that it comes from has this many bytes.
    Upload { bytes: u64 },
    /// Writes a segment list without the segments before the start, so that the keeper can delete them (T9).
    ShortenList,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(in crate::partition) enum Obstacle {
    #[error("the topic has remote.log.copy.disable=true")]
    CopyDisabled,
    #[error("the leader lacks dohle.remote.url, or the cluster has not created its directory in the store yet")]
    NoStore,
    #[error("another copy of this cluster may own the directory in the store; run `dohle status`")]
    ForeignStore,
    #[error(
        "the offsets from {from} to {to} are neither in the store nor on the leader; start any replica that is down, \
         or give up all records before {to} with `dohle topic trim`"
    )]
    Gap { from: Offset, to: Offset },
    #[error("the in-sync replicas have not acknowledged the whole segment yet")]
    Uncommitted,
    #[error("the transaction that began at offset {0} is still open")]
    OpenTransaction(Offset),
}

/// The effect that one retention policy would have.
struct Expiry {
    /// The offset before which records may be deleted now.
    start: Offset,
    /// When the segment after `start` expires. It is in the past if only the bound keeps that segment.
    next_at: Option<WallMillis>,
}

impl Situation<'_> {
    pub fn plan(&self) -> Plan {
        // T6: the store may have a newer segment list, and until that is known, the remote log proves nothing.
        if self.remote.is_some_and(|remote| remote.is_recovered()) {
            return Plan {
                start: self.committed_start().max(self.requested_start),
                local_start: self.local_start,
                change: None,
                transfer: None,
                obstacle: None,
                check_at: None,
                excerpt: None,
            };
        }

        let (start, retention_at, retention_needs_list) = self.plan_start();
        let (local_start, local_retention_at, local_retention_needs_list) = self.plan_local_start();
        let needs_list = retention_needs_list || local_retention_needs_list;
        let upload = self.plan_upload();
        let is_list_too_long = self.is_list_too_long();

        // A check must not wait behind a backlog of uploads, because it may be what frees the disk.
        let transfer = match upload {
            _ if needs_list && self.is_check_due && self.store.is_some() => Some(Transfer::LoadList),
            // Records that are about to be deleted are not worth uploading.
            _ if start > self.committed_start() && start >= self.remote_end() => None,
            Ok(Some(bytes)) => Some(Transfer::Upload { bytes }),
            _ => (is_list_too_long && self.check_store().is_ok()).then_some(Transfer::ShortenList),
        };

        // Nothing signals that the store can be used again.
        let waits_for_store = needs_list
            || (is_list_too_long && self.check_store().is_err())
            || (self.is_list_obsolete() && self.is_foreign());
        let check_times = [retention_at, local_retention_at, waits_for_store.then_some(self.now)];
        Plan {
            start,
            local_start,
            change: self.plan_change(start, local_start, transfer),
            transfer,
            obstacle: upload.err(),
            check_at: check_times.into_iter().flatten().min(),
            excerpt: self.make_excerpt(start, local_start),
        }
    }

    fn committed_start(&self) -> Offset {
        self.remote.map_or(self.local_start, |remote| remote.start)
    }

    /// Returns the offset from which the next upload continues.
    fn remote_end(&self) -> Offset {
        self.remote.map_or(self.local_start, |remote| remote.end())
    }

    /// Returns the totals of the segment list, if it has records that clients can read.
    fn visible_segments(&self) -> Option<RemoteSegments> {
        self.remote.filter(RemoteLog::has_records)?.segments
    }

    fn current_excerpt(&self) -> Option<ListExcerpt> {
        self.excerpt.filter(|excerpt| self.remote.is_some_and(|remote| remote.version == excerpt.version))
    }

    /// Returns the start, when retention may move it further, and whether the segment list could move it further now.
    fn plan_start(&self) -> (Offset, Option<WallMillis>, bool) {
        let mut start = self.committed_start().max(self.requested_start);

        // A replica can have deleted records before the topic became tiered. If the store has no older ones, the start
        // may follow it. Otherwise that would give up all remote records, which only an operator may decide (T5).
        let Some(segments) = self.visible_segments() else {
            start = start.max(self.local_start);
            let expiry = self.expire(self.local_candidates(start), self.retention, start, self.high_watermark);
            let (start, next_at) = self.apply_if_due(start, &expiry);
            return (start, next_at, false);
        };

        // Part of one local segment may be in the store too. Its bytes must not count twice, so they count as none.
        let newer = self.segments.iter().filter(|segment| segment.base >= segments.end);
        let newer_bytes: u64 = newer.map(|segment| segment.bytes).sum();
        let remote = self.remote_candidates(&segments);
        let first_end = remote.first().map_or(segments.end, |first| first.end);
        let remote =
            remote.into_iter().map(|it| Candidate { later_bytes: it.later_bytes.saturating_add(newer_bytes), ..it });
        let candidates = remote.chain(self.local_candidates(segments.end));
        let expiry = self.expire(candidates, self.retention, start, self.high_watermark);

        // Without the list, only the first segment and the whole are known, and the first one's size only by excerpt.
        let is_too_large = self.retention.bytes.is_some_and(|limit| segments.bytes.saturating_add(newer_bytes) > limit);
        let lacks_size = is_too_large && segments.count > 1 && self.current_excerpt().is_none();
        let has_limit = self.retention != Retention::default();
        let may_move_further = has_limit && expiry.start < segments.end && (expiry.start >= first_end || lacks_size);
        let (start, next_at) = self.apply_if_due(start, &expiry);
        (start, next_at, may_move_further && self.list.is_none())
    }

    /// Like `plan_start`, for the local start.
    fn plan_local_start(&self) -> (Offset, Option<WallMillis>, bool) {
        // A new leader's high watermark can be behind a start that its predecessor has committed.
        let local_start = self.local_start.max(self.committed_start().min(self.high_watermark));

        // As in Kafka, the local limits do not apply while copying is disabled.
        let Some(segments) = self.visible_segments().filter(|_| self.is_enabled && !self.is_copy_disabled) else {
            return (local_start, None, false);
        };
        if Mutant::UploadNotAwaited.is_enabled() {
            return (local_start.max(self.high_watermark), None, false);
        }
        let bound = segments.end.min(self.high_watermark);
        let expiry = self.expire(self.local_candidates(local_start), self.local_retention, local_start, bound);
        if expiry.start == local_start {
            // An upload plans again when it commits, so a segment that waits for one needs no check.
            let next_end = self.local_candidates(local_start).next().map(|candidate| candidate.end);
            let is_uploaded = next_end.is_some_and(|end| end <= segments.end);
            return (local_start, expiry.next_at.filter(|_| is_uploaded), false);
        }
        let Some(verified_index) = self.trusted_index().filter(|_| self.is_check_due) else {
            return (local_start, Some(self.now), false);
        };

        // This replica's segments need not end where those of the leader that uploaded them did.
        let is_allowed = |boundary: &Boundary| boundary.end <= expiry.start && boundary.index < verified_index;
        let allowed = self.boundaries(&segments).into_iter().filter(is_allowed);
        let moved = allowed.map(|boundary| boundary.end).fold(local_start, Offset::max);
        if moved == expiry.start {
            return (moved, expiry.next_at, false);
        }
        let next = self.current_excerpt().and_then(|excerpt| excerpt.next_boundary);
        let is_stuck = next.is_some_and(|next| next.end > moved && !is_allowed(&next));
        (moved, Some(self.now), self.list.is_none() && segments.count > 1 && !is_stuck)
    }

    /// Returns the index below which remote segments can stand in for local ones, if any can (T4).
    fn trusted_index(&self) -> Option<MetadataIndex> {
        let store = self.store.filter(|_| !self.is_foreign())?;
        self.replicas.iter().all(|replica| store.readers.contains(replica)).then_some(store.verified_index)
    }

    /// Returns the size of the segment that can be uploaded now, or `None` if no closed segment waits.
    fn plan_upload(&self) -> Result<Option<u64>, Obstacle> {
        if !self.is_enabled {
            return Ok(None);
        }
        let from = self.remote_end();
        if from < self.local_start {
            let is_lasting = self.visible_segments().is_some();
            return if is_lasting { Err(Obstacle::Gap { from, to: self.local_start }) } else { Ok(None) };
        }
        if self.is_copy_disabled {
            return Err(Obstacle::CopyDisabled);
        }

        let closed = self.segments.split_last().map_or(&[][..], |(_, closed)| closed);
        let Some(first) = closed.iter().find(|segment| segment.end > from) else { return Ok(None) };
        self.check_store()?;
        if first.end > self.last_stable {
            let is_committed = first.end <= self.high_watermark;
            return Err(if is_committed { Obstacle::OpenTransaction(self.last_stable) } else { Obstacle::Uncommitted });
        }
        Ok(Some(first.bytes))
    }

    fn check_store(&self) -> Result<(), Obstacle> {
        match self.store {
            None => Err(Obstacle::NoStore),
            Some(_) if self.is_foreign() => Err(Obstacle::ForeignStore),
            Some(_) => Ok(()),
        }
    }

    /// Returns whether another cluster has claimed the directory. The controller then accepts no new version (T8).
    fn is_foreign(&self) -> bool {
        self.store.is_some_and(|store| store.ownership == Ownership::Foreign)
    }

    fn is_list_obsolete(&self) -> bool {
        self.remote.is_some_and(|remote| remote.segments.is_some() && !remote.has_records())
    }

    fn is_list_too_long(&self) -> bool {
        let has_passed = self.visible_segments().is_some_and(|segments| segments.first_end <= self.committed_start());
        has_passed && self.is_enabled
    }

    fn plan_change(&self, start: Offset, local_start: Offset, transfer: Option<Transfer>) -> Option<MetadataChange> {
        if start > self.committed_start() {
            return Some(MetadataChange::AdvanceStart(start));
        }
        if self.remote.is_some() && !self.is_enabled {
            // The local start is about to become the start, so it must not be behind, or deleted records would return.
            return (local_start >= start).then_some(MetadataChange::Remove);
        }

        // An upload replaces the list anyway, and a new version would only make its commit fail.
        (self.is_list_obsolete() && transfer.is_none() && !self.is_foreign()).then_some(MetadataChange::DropList(start))
    }

    /// Applies `retention` to `candidates`, oldest first. Records from `bound` on are kept.
    fn expire(
        &self,
        candidates: impl Iterator<Item = Candidate>,
        retention: Retention,
        mut start: Offset,
        bound: Offset,
    ) -> Expiry {
        for candidate in candidates {
            if candidate.end <= start {
                continue;
            }
            let expires_at = retention.ms.map(|ms| WallMillis(candidate.newest.0.saturating_add(ms).saturating_add(1)));
            let is_excess = retention.bytes.is_some_and(|limit| candidate.later_bytes >= limit);
            let next_at = if is_excess { Some(self.now) } else { expires_at };
            if candidate.end > bound || next_at.is_none_or(|at| at > self.now) {
                return Expiry { start, next_at };
            }
            start = candidate.end;
        }
        Expiry { start, next_at: None }
    }

    /// Returns the start after this run, and the time from which the next check may move it.
    fn apply_if_due(&self, start: Offset, expiry: &Expiry) -> (Offset, Option<WallMillis>) {
        if self.is_check_due || expiry.start == start {
            (expiry.start, expiry.next_at)
        } else {
            (start, Some(self.now))
        }
    }

    /// Returns the local segments that have offsets from `from` on.
    fn local_candidates(&self, from: Offset) -> impl Iterator<Item = Candidate> {
        let mut later_bytes: u64 = self.segments.iter().map(|segment| segment.bytes).sum();
        self.segments.iter().filter_map(move |segment| {
            later_bytes -= segment.bytes;
            let candidate = Candidate { end: segment.end, newest: segment.newest, later_bytes };
            (segment.end > segment.base.max(from)).then_some(candidate)
        })
    }

    /// Returns the remote segments, as far as they are known. Without the list, all but the first count as one.
    fn remote_candidates(&self, segments: &RemoteSegments) -> Vec<Candidate> {
        if let Some(list) = self.list {
            return list_candidates(list).collect();
        }
        let from_totals = Candidate { end: segments.first_end, newest: segments.first_timestamp, later_bytes: 0 };
        let first = self.current_excerpt().and_then(|excerpt| excerpt.oldest).unwrap_or(from_totals);
        vec![first, Candidate { end: segments.end, newest: segments.newest_timestamp, later_bytes: 0 }]
    }

    /// Returns the ends of the remote segments, as far as they are known.
    fn boundaries(&self, segments: &RemoteSegments) -> Vec<Boundary> {
        if let Some(list) = self.list {
            return list.iter().map(Boundary::of).collect();
        }

        // No segment is newer than the list that names it.
        let version = self.remote.and_then(|remote| remote.version);
        let index = version.map_or(MetadataIndex(u64::MAX), |version| version.index);
        let from_totals = [segments.first_end, segments.end].map(|end| Boundary { end, index });
        from_totals.into_iter().chain(self.current_excerpt().and_then(|excerpt| excerpt.next_boundary)).collect()
    }

    fn make_excerpt(&self, start: Offset, local_start: Offset) -> Option<ListExcerpt> {
        let Some(list) = self.list else { return self.current_excerpt() };
        Some(ListExcerpt {
            version: self.remote?.version,
            oldest: list_candidates(list).find(|candidate| candidate.end > start),
            next_boundary: list.iter().find(|segment| segment.end > local_start).map(Boundary::of),
        })
    }
}

impl Boundary {
    fn of(segment: &RemoteSegment) -> Self {
        Self { end: segment.end, index: segment.id.index }
    }
}

fn list_candidates(list: &[RemoteSegment]) -> impl Iterator<Item = Candidate> {
    let mut later_bytes = list.iter().map(|segment| segment.bytes).fold(0, u64::saturating_add);
    list.iter().map(move |segment| {
        later_bytes = later_bytes.saturating_sub(segment.bytes);
        Candidate { end: segment.end, newest: segment.retention_timestamp, later_bytes }
    })
}

#[cfg(test)]
mod tests;
