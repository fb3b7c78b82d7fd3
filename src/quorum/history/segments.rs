//! Writes and deletes the segment files. All functions block, and the value must be opened again after an error.
//!
//! A new segment is synced before it gets its name. Appends are synced only when the segment ends, because the Raft log
//! still holds whatever a crash loses.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tracing::{info, warn};

use super::frame::{self, Content};
use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, File, OpenMode};
use crate::base::ids::ClusterIdentity;
use crate::base::limits::MIN_FREE_BYTES;
use crate::grpc::controller as proto;
use crate::metadata::Image;
use crate::quorum::limits::HISTORY_READ_BYTES;

/// A segment ends once its changes take this many bytes, or four times the size of its snapshot if that is more. Small
/// segments make lookups fast, and the factor limits the space that snapshots take.
const HISTORY_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;

/// A segment covers at most this fraction of each retention limit, because only whole segments are deleted.
const HISTORY_SEGMENTS_PER_RETENTION: u64 = 8;

/// Segments expire at most this many times faster than real time, so that a clock that jumps deletes them slowly.
const HISTORY_EXPIRY_SPEEDUP: i64 = 24;

/// A change that is this much older than the one before it shows that a clock has jumped, and ends the segment.
const HISTORY_CLOCK_TOLERANCE: Duration = Duration::from_secs(10);

/// The history leaves this much of its disk free, or a tenth of a small disk. That is more than a log directory needs.
const HISTORY_MIN_FREE_BYTES: u64 = 4 * MIN_FREE_BYTES;

/// A full disk does not shrink the history below this size. Deleting more would free little space, and would let a
/// producer erase the history.
const HISTORY_MIN_KEPT_BYTES: u64 = 4 * HISTORY_SEGMENT_BYTES;

/// Enough bytes to hold the first frame of a segment.
const HEADER_READ_BYTES: u64 = 512;

/// Where the history is stored, and how much of it is kept.
#[derive(Clone)]
pub(super) struct Settings {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    /// The encoded cluster identity, which changes with each disaster recovery.
    pub cluster: Bytes,
    pub retention_ms: i64,
    pub retention_bytes: u64,
}

impl Settings {
    pub fn path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("{id:020}.history"))
    }

    /// Reads up to `length` bytes of a segment.
    pub fn read(&self, id: u64, position: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        let read = self.disk.open(&self.path(id), OpenMode::Read)?.read_at(&mut bytes, position)?;
        bytes.truncate(read);
        Ok(bytes)
    }

    fn length(&self, id: u64) -> io::Result<u64> {
        self.disk.open(&self.path(id), OpenMode::Read)?.len()
    }

    fn list(&self) -> io::Result<Vec<u64>> {
        let entries = self.disk.list(&self.dir)?;
        // The bound leaves room for the ids of later segments.
        let is_valid = |id: u64, name: &str| i64::try_from(id).is_ok() && self.path(id).ends_with(name);
        let parse = |name: &str| name.strip_suffix(".history")?.parse().ok().filter(|id| is_valid(*id, name));
        Ok(entries.iter().filter_map(|it| parse(it.name.to_str()?)).collect())
    }
}

/// The segment files of one controller.
pub(super) struct Segments {
    settings: Settings,
    segments: Vec<proto::HistorySegment>,
    /// The newest segment's state.
    tail: Option<Tail>,
    /// Segments that end before this time have expired.
    expiry_ms: i64,
}

struct Tail {
    file: Arc<dyn File>,
    snapshot_bytes: u64,
    last_index: u64,
    /// The time of the last change, ignoring small steps backwards.
    time_ms: i64,
    max_time_ms: i64,
    /// The time of the last entry, until that entry has been compared with the Raft log after a restart.
    unverified_ms: Option<i64>,
    /// The image that starts the next segment, once the entries up to its index have been appended.
    next_image: Option<Arc<Image>>,
    /// How long this process has had the segment open.
    age_ms: i64,
}

impl Tail {
    fn new(file: Arc<dyn File>, header: &proto::HistorySegment, snapshot_bytes: u64) -> Self {
        let last_index = header.index;
        let time_ms = header.start_ms;
        let max_time_ms = header.start_ms;
        let unverified_ms = None;
        let next_image = None;
        Self { file, snapshot_bytes, last_index, time_ms, max_time_ms, unverified_ms, next_image, age_ms: 0 }
    }

    fn advance(&mut self, entry: &proto::HistoryEntry) {
        let tolerance_ms = HISTORY_CLOCK_TOLERANCE.as_millis() as i64;
        let is_skew = (0..=tolerance_ms).contains(&self.time_ms.saturating_sub(entry.time_ms));
        self.time_ms = if is_skew { self.time_ms } else { entry.time_ms };
        self.max_time_ms = self.max_time_ms.max(self.time_ms);
        self.last_index = entry.index;
    }
}

impl Segments {
    /// Finds the segments, and cuts the newest one after its last valid frame.
    pub fn open(settings: Settings) -> io::Result<Self> {
        settings.disk.create_dir(&settings.dir)?;
        settings.disk.make_dir_private(&settings.dir)?;
        settings.dir.parent().map_or(Ok(()), |data_dir| settings.disk.sync_dir(data_dir))?;
        drop(settings.disk.remove_file(&settings.dir.join("new.tmp"))); // it exists only after a failure
        let mut this = Self { settings, segments: Vec::new(), tail: None, expiry_ms: i64::MIN };
        for id in this.settings.list()? {
            let mut start = BytesMut::from(&this.settings.read(id, 0, HEADER_READ_BYTES)?[..]);
            let Ok(Some(Content::Header(header))) = frame::decode(&mut start) else {
                this.discard(id)?;
                continue;
            };
            let bytes = this.settings.length(id)?;
            let is_gap = header.is_gap || this.segments.last().is_some_and(|previous| previous.id + 1 != id);
            this.segments.push(proto::HistorySegment { id, bytes, is_gap, ..header });
        }
        while this.tail.is_none()
            && let Some(mut segment) = this.segments.pop()
        {
            this.tail = this.recover(&mut segment)?;
            if this.tail.is_some() {
                this.segments.push(segment);
            } else {
                this.discard(segment.id)?;
            }
        }
        Ok(this)
    }

    fn discard(&self, id: u64) -> io::Result<()> {
        warn!(event = "history.segment_discarded", segment = id, "deleted a corrupt segment of the metadata history");
        self.settings.disk.remove_file(&self.settings.path(id))
    }

    /// Reads a segment up to its first invalid frame, and cuts it there. Returns `None` if its snapshot is incomplete.
    fn recover(&self, segment: &mut proto::HistorySegment) -> io::Result<Option<Tail>> {
        let file = self.settings.disk.open(&self.settings.path(segment.id), OpenMode::Write)?;
        let mut buffer = BytesMut::new();
        let mut position = 0;
        let mut valid = 0;
        let mut tail: Option<Tail> = None;
        let is_corrupt = loop {
            let Ok(content) = frame::decode(&mut buffer) else { break true };
            let Some(content) = content else {
                let bytes = self.settings.read(segment.id, position, HISTORY_READ_BYTES)?;
                if bytes.is_empty() {
                    break false;
                }
                position += bytes.len() as u64;
                buffer.extend_from_slice(&bytes);
                continue;
            };
            valid = position - buffer.len() as u64;
            match (content, &mut tail) {
                (Content::Snapshot(part), None) if part.is_last => {
                    tail = Some(Tail::new(Arc::clone(&file), segment, valid));
                }
                (Content::Entry(entry), Some(tail)) => {
                    tail.advance(&entry);
                    tail.unverified_ms = Some(entry.time_ms);
                }
                _ => {}
            }
        };
        if valid < segment.bytes {
            let bytes = segment.bytes - valid;
            if is_corrupt {
                warn!(event = "history.corrupt_end", bytes, "cut the metadata history at a corrupt frame");
            } else {
                info!(event = "history.truncated", bytes, "cut an incomplete end off the metadata history");
            }
            file.set_len(valid)?;
            segment.bytes = valid;
        }
        Ok(tail)
    }

    /// Returns the newest segment's state, unless it belongs to another cluster or predates a disaster recovery.
    fn own_tail(&self) -> Option<&Tail> {
        self.tail.as_ref().filter(|_| self.segments.last().is_some_and(|it| it.cluster_id == self.settings.cluster))
    }

    /// Fails if the newest file has been truncated, or has been replaced by a copy that lacks later appends.
    fn check_length(&self) -> io::Result<()> {
        match self.segments.last() {
            Some(newest) if self.settings.length(newest.id)? != newest.bytes => {
                Err(io::Error::other("the newest segment file was changed by another process"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the last log index that the history includes, or zero.
    pub fn last_index(&self) -> u64 {
        self.own_tail().map_or(0, |tail| tail.last_index)
    }

    /// Returns the index with which the next call of `append` must start.
    pub fn next_index(&self) -> u64 {
        self.own_tail().map_or(1, |tail| tail.last_index + u64::from(tail.unverified_ms.is_none()))
    }

    /// Returns the segments, except those of another cluster that has used the same data directory.
    pub fn listing(&self) -> proto::HistoryListing {
        let id = |cluster: &[u8]| ClusterIdentity::decode(cluster).map(|it| it.id);
        let segments = self.segments.iter().filter(|it| id(&it.cluster_id) == id(&self.settings.cluster));
        proto::HistoryListing { segments: segments.cloned().collect(), last_index: self.last_index() }
    }

    /// Appends committed entries. `image` is the controller's current image, which includes all of them.
    pub fn append(&mut self, entries: Vec<proto::Entry>, image: &Arc<Image>, now: WallMillis) -> io::Result<()> {
        self.check_length()?;
        for entry in entries {
            let entry = frame::redact_entry(entry)?;
            if self.own_tail().is_none() {
                self.start_segment(&Image::default(), entry.time_ms, true)?;
            }
            let tail = self.tail.as_mut().expect("a segment should have been started");
            if let Some(time_ms) = tail.unverified_ms.take() {
                if (entry.index, entry.time_ms) == (tail.last_index, time_ms) {
                    continue;
                }
                return self.skip_to(image, now);
            }
            tail.advance(&entry);
            let file = Arc::clone(&tail.file);
            let mut bytes = Vec::new();
            frame::encode(Content::Entry(entry), &mut bytes);
            self.make_room(bytes.len() as u64)?;
            let segment = self.segments.last_mut().expect("the newest segment should never be deleted");
            file.write_at(&[IoSlice::new(&bytes)], segment.bytes)?;
            segment.bytes += bytes.len() as u64;
            self.roll_if_due(image, now)?;
            if self.last_index() == image.applied().0 {
                break;
            }
        }
        Ok(())
    }

    /// Continues the history at `image` after a gap, because the entries before it are not available.
    pub fn skip_to(&mut self, image: &Image, now: WallMillis) -> io::Result<()> {
        let last_index = self.last_index();
        let index = image.applied().0;
        self.start_segment(image, now.0, true)?;
        if self.segments.len() > 1 {
            warn!(event = "history.gap", last_index, index, "continued the metadata history after a gap");
        }
        Ok(())
    }

    /// Starts a new segment if the newest one is large or old, or if a clock has jumped back.
    fn roll_if_due(&mut self, image: &Arc<Image>, now: WallMillis) -> io::Result<()> {
        let is_own = self.own_tail().is_some_and(|tail| tail.unverified_ms.is_none());
        if !is_own {
            return Ok(());
        }
        let Some(tail) = &mut self.tail else { return Ok(()) };
        let Some(segment) = self.segments.last() else { return Ok(()) };
        let Settings { retention_ms, retention_bytes, .. } = self.settings;
        let max_bytes = HISTORY_SEGMENT_BYTES.min(retention_bytes / HISTORY_SEGMENTS_PER_RETENTION);
        let max_bytes = max_bytes.max(4 * tail.snapshot_bytes);
        let max_age_ms = retention_ms / HISTORY_SEGMENTS_PER_RETENTION as i64;
        let is_old =
            now.0.saturating_sub(segment.start_ms) >= max_age_ms && tail.age_ms >= max_age_ms / HISTORY_EXPIRY_SPEEDUP;
        let bytes = segment.bytes - tail.snapshot_bytes;
        if bytes == 0 || !(bytes >= max_bytes || is_old || tail.time_ms < tail.max_time_ms) {
            return Ok(());
        }
        let next = Arc::clone(tail.next_image.get_or_insert_with(|| Arc::clone(image)));
        if next.applied().0 == tail.last_index {
            let time_ms = tail.time_ms;
            self.start_segment(&next, time_ms, false)
        } else if bytes > max_bytes + retention_bytes / 2 {
            self.skip_to(image, now) // the backlog does not fit in the history
        } else {
            Ok(())
        }
    }

    fn start_segment(&mut self, image: &Image, start_ms: i64, is_gap: bool) -> io::Result<()> {
        self.check_length()?;
        let mut header = proto::HistorySegment {
            id: self.segments.last().map_or(1, |it| it.id + 1),
            cluster_id: self.settings.cluster.clone(),
            index: image.applied().0,
            start_ms,
            is_gap: is_gap && !self.segments.is_empty(),
            previous_index: self.tail.as_ref().map_or(0, |tail| tail.last_index),
            previous_end_ms: self.tail.as_ref().map_or(start_ms, |tail| tail.max_time_ms.max(start_ms)),
            bytes: 0,
        };
        let mut bytes = Vec::new();
        frame::encode(Content::Header(header.clone()), &mut bytes);
        frame::encode_snapshot(image, &mut bytes);
        header.bytes = bytes.len() as u64;
        self.make_room(header.bytes)?;
        if let Some(tail) = &self.tail {
            tail.file.sync_data()?;
        }
        let Settings { disk, dir, .. } = &self.settings;
        let temp_path = dir.join("new.tmp");
        let file = disk.open(&temp_path, OpenMode::CreateNew)?;
        file.write_at(&[IoSlice::new(&bytes)], 0)?;
        file.sync_data()?;
        disk.rename(&temp_path, &self.settings.path(header.id))?;
        disk.sync_dir(dir)?;
        self.tail = Some(Tail::new(file, &header, header.bytes));
        self.segments.push(header);
        Ok(())
    }

    /// Deletes old segments until `bytes` more fit on the disk and within the size limit. Keeps the newest segment.
    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        loop {
            let space = self.settings.disk.space(&self.settings.dir)?;
            let is_low = space.free.saturating_sub(bytes) < HISTORY_MIN_FREE_BYTES.min(space.total / 10);
            let used = self.segments.iter().map(|it| it.bytes).sum::<u64>();
            let limit = self.settings.retention_bytes;
            let has_old = self.segments.len() > 1;
            let min_kept = HISTORY_MIN_KEPT_BYTES.min(limit / HISTORY_SEGMENTS_PER_RETENTION);
            if has_old && used + bytes > limit {
                let segment = self.segments[0].id;
                let end_ms = self.segments[1].previous_end_ms;
                let age_ms = self.tail.as_ref().map_or(0, |tail| tail.time_ms.saturating_sub(end_ms));
                if age_ms < self.settings.retention_ms {
                    warn!(
                        event = "history.size_limit_reached",
                        segment,
                        age_ms,
                        "the size limit removed a part of the metadata history before its retention time ended"
                    );
                }
                self.delete_oldest("size")?;
            } else if !is_low {
                return Ok(());
            } else if has_old && used - self.segments[0].bytes >= min_kept {
                self.delete_oldest("low disk space")?;
            } else {
                return Err(io::Error::other("the disk has too little free space"));
            }
        }
    }

    fn delete_oldest(&mut self, reason: &str) -> io::Result<()> {
        let segment = self.segments.remove(0).id;
        self.settings.disk.remove_file(&self.settings.path(segment))?;
        info!(event = "history.segment_deleted", segment, reason, "deleted a segment of the metadata history");
        Ok(())
    }

    /// Applies the retention limits. `elapsed_ms` is the monotonic time since the previous call.
    pub fn maintain(&mut self, image: &Arc<Image>, now: WallMillis, elapsed_ms: i64) -> io::Result<()> {
        if !self.settings.list()?.into_iter().eq(self.segments.iter().map(|it| it.id)) {
            return Err(io::Error::other("segment files were added or removed by another process"));
        }
        self.check_length()?;
        if let Some(tail) = &mut self.tail {
            tail.age_ms += elapsed_ms;
        }
        if let [oldest, next, ..] = &self.segments[..] {
            let retention_ms = self.settings.retention_ms;
            let from = self.expiry_ms.max(oldest.start_ms).max(next.previous_end_ms.saturating_sub(retention_ms));
            let limit = from.saturating_add(elapsed_ms * HISTORY_EXPIRY_SPEEDUP);
            self.expiry_ms = limit.min(now.0.saturating_sub(retention_ms));
        }
        // A segment that ends in the future was written while a clock was wrong. It expires with a later one.
        let ends = self.segments.iter().skip(1).map(|next| next.previous_end_ms);
        let ends: Vec<i64> = ends.take_while(|end| *end <= self.expiry_ms || *end > now.0).collect();
        for _ in 0..ends.iter().rposition(|end| *end <= self.expiry_ms).map_or(0, |last| last + 1) {
            self.delete_oldest("age")?;
        }
        self.make_room(0)?;
        self.roll_if_due(image, now)
    }
}
