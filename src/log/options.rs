//! The topic configuration that applies to a partition log.

/// The settings of a log. All except `tail_bytes` are Kafka topic configurations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// `segment.bytes`
    pub segment_bytes: u32,
    /// `segment.ms`
    pub segment_ms: i64,
    /// `segment.jitter.ms`: the maximum jitter subtracted from `segment.ms` for each segment.
    pub segment_jitter_ms: i64,
    /// `index.interval.bytes`
    pub index_interval_bytes: u32,
    /// `segment.index.bytes`
    pub max_index_bytes: u32,
    /// The maximum size of the in-memory cache of recently appended batches.
    pub tail_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
            segment_jitter_ms: 0,
            index_interval_bytes: 4096,
            max_index_bytes: 10 << 20,
            tail_bytes: 1 << 20,
        }
    }
}
