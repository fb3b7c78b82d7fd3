//! Tests of the disk calls that a zero-copy read makes.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::{ColdRead, DiskGate, Log, LogOptions, Manifest, ReadLocation, ReadRequest};
use crate::record::BatchBuilder;

const DIR: &str = "/log/orders-0";
const NOW: WallMillis = WallMillis(1_000);

/// Writes the offsets 0 to 11 in large batches, and measures a read from offset 3. Also returns the size of a batch.
fn measure_read() -> (Arc<DiskGate>, ColdRead, usize) {
    let gate = DiskGate::new(Arc::new(MemoryDisk::default()));
    let options = LogOptions { tail_bytes: 0, index_interval_bytes: 200, ..LogOptions::default() };
    let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
    let mut log = Log::create(gate.clone(), Path::new(DIR), &manifest, options, NOW).unwrap();
    let batch = BatchBuilder::new().record(NOW, None, Some(&[0; 300]), &[]).build();
    log.append(&mut vec![batch.clone(); 12], LeaderEpoch(0), NOW).unwrap();

    // The roll moves the index from memory to its file.
    log.roll(NOW).unwrap();

    let location = log.locate(&ReadRequest::all(Offset(3))).unwrap().try_locate().unwrap();
    let ReadLocation::Measured(read, _) = location else { panic!("the batches should be too large to copy") };
    (gate, read, batch.size())
}

#[test]
fn selection_reads_each_header_once_and_does_not_search_the_index_again() {
    let (gate, read, batch_bytes) = measure_read();
    let reads_before = gate.stats().reads.calls;
    let ReadLocation::File(range, _) = read.try_select() else { panic!("the batches should be in the page cache") };
    assert_eq!(range.length, 9 * batch_bytes);
    assert_eq!(gate.stats().reads.calls - reads_before, 9);
}

#[test]
fn selection_does_not_trust_the_first_header_that_the_measurement_has_seen() {
    let (gate, read, batch_bytes) = measure_read();
    let segment = gate.open(&Path::new(DIR).join("00000000000000000000.log"), OpenMode::Write).unwrap();
    segment.write_at(&[IoSlice::new(&1_i64.to_be_bytes())], 3 * batch_bytes as u64).unwrap();

    let ReadLocation::Cold(read) = read.try_select() else { panic!("a damaged batch should not be selected") };
    assert!(read.locate().is_err_and(|error| error.is_damage()));
}
