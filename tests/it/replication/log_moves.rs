//! Tests of crashes and disk faults while a replica moves to another log directory, or is rebuilt there.

use std::path::Path;
use std::sync::Arc;

use dohle::base::World;
use dohle::base::clock::WallMillis;
use dohle::base::disk::Disk;
use dohle::base::ids::{DirectoryId, NodeId, Offset, PartitionIndex, Uuid};
use dohle::broker::{LogDirs, MoveError, Partitions};
use dohle::config::ResolvedConfig;
use dohle::log::{DirMeta, LastShutdown, Log};
use dohle::partition::{BrokerContext, Partition};
use dohle::replica::leader::Acks;

use super::cluster::{batch, settings};
use super::log_dirs::{TOPIC, led_by_node_1};
use crate::world::Machine;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

const BATCHES: i32 = 8;
const LOG_START: Offset = Offset(2);

fn open_dirs(world: &World, last_run: LastShutdown) -> LogDirs {
    let directory = DirectoryId(Uuid([1; 16]));
    let meta = DirMeta { cluster: "lab".into(), node: NodeId(1), directory, bootstrap: Default::default() };
    let log_dirs = LogDirs::open(world, &["/a".into(), "/b".into()], &meta, last_run).unwrap();
    log_dirs.with_relocations_resolved(Path::new("/data"))
}

/// Starts a process on the machine, and opens the partition as its leader.
fn start(machine: &Machine, last_run: LastShutdown) -> (Arc<LogDirs>, Arc<Partition>) {
    let world = machine.boot_process();
    let log_dirs = Arc::new(open_dirs(&world, last_run));
    let context = Arc::new(BrokerContext::new(NodeId(1), world));
    let partitions = Partitions::new(context, Arc::clone(&log_dirs), ResolvedConfig::default());
    partitions.apply_metadata(&led_by_node_1(), &[(TOPIC, PartitionIndex(0))]);
    let problem = partitions.offline_reason(TOPIC, PartitionIndex(0));
    (log_dirs, partitions.get(TOPIC, PartitionIndex(0)).unwrap_or_else(|| panic!("{problem:?}")))
}

fn move_log(log_dirs: &LogDirs, partition: &Arc<Partition>) -> Result<(), MoveError> {
    let mut copy = log_dirs.start_copy(partition, Path::new("/b"))?;
    while log_dirs.copy_step(partition, &mut copy, (Path::new("/b"), 3_000))?.is_some() {}
    Ok(())
}

/// Starts the first process on a new machine. The partition is in `/a`, and all its records are flushed.
fn start_with_records(seed: u64) -> (Machine, Arc<LogDirs>, Arc<Partition>) {
    let machine = Machine::new("machine", &SharedRng::new(seed), &Trace::default());
    let (log_dirs, partition) = start(&machine, LastShutdown::ProcessCrash);
    (0..BATCHES).for_each(|number| drop(partition.produce(vec![batch(number, 1, 1_000)], Acks::Leader).unwrap()));
    partition.flush(|error| panic!("{error}")).unwrap();
    partition.delete_before(Some(LOG_START)).unwrap();
    assert!(log_dirs.checkpoint([&partition].into_iter()).is_empty());
    (machine, log_dirs, partition)
}

#[test]
fn a_crash_at_any_point_of_a_move_leaves_exactly_one_complete_log() {
    let (process, power) = (LastShutdown::ProcessCrash, LastShutdown::MachineCrash);
    for (last_run, is_target_lost) in [(process, false), (power, false), (process, true)] {
        let mut crashes_without_a_log = 0;
        for calls in 0.. {
            let (machine, log_dirs, partition) = start_with_records(calls);
            machine.disk.die_after(calls);
            let is_moved = move_log(&log_dirs, &partition).is_ok();
            if last_run == power {
                machine.disk.crash_machine();
            }
            let disk = machine.disk.new_process_handle();
            let [in_source, in_target] = ["/a/orders-0", "/b/orders-0"].map(|it| disk.list(Path::new(it)).is_ok());
            crashes_without_a_log += usize::from(!in_source && !in_target);
            if is_target_lost && !in_target {
                disk.remove_dir(Path::new("/b")).unwrap();
            }
            let (_, recovered) = start(&machine, last_run);
            let ends = recovered.log_ends();
            assert_eq!((ends.log_start, ends.end), (LOG_START, Offset(BATCHES.into())), "after {calls} calls");
            assert_eq!(recovered.size(), partition.size(), "after {calls} calls");
            for copies in ["/a/future", "/b/future"] {
                machine.disk.visit_files(Path::new(copies), |path, _| panic!("{} was left behind", path.display()));
            }
            if is_moved {
                assert_eq!(*recovered.log_dir(), *Path::new("/b"));
                break;
            }
        }
        assert!(crashes_without_a_log > 0, "no crash hit the switch");
    }
}

#[test]
fn a_complete_copy_is_kept_while_another_directory_is_unreadable() {
    let (machine, ..) = start_with_records(1);
    let disk = machine.disk.new_process_handle();
    disk.rename(Path::new("/a/orders-0"), Path::new("/a/future/orders-0")).unwrap();
    disk.create_dir(Path::new("/b/orders-0/partition.metadata")).unwrap(); // reading a directory fails
    assert!(open_dirs(&machine.boot_process(), LastShutdown::ProcessCrash).any_failed());

    machine.disk.new_process_handle().remove_dir(Path::new("/b/orders-0")).unwrap();
    assert_eq!(start(&machine, LastShutdown::ProcessCrash).1.log_ends().end, Offset(BATCHES.into()));
}

#[test]
fn nothing_is_written_to_the_mount_point_of_an_unmounted_disk() {
    let machine = Machine::new("machine", &SharedRng::new(1), &Trace::default());
    let world = machine.boot_process();
    let (log_dirs, context) =
        (open_dirs(&world, LastShutdown::ProcessCrash), BrokerContext::new(NodeId(1), world.clone()));
    world.disk.rename(Path::new("/b"), Path::new("/unmounted")).unwrap();
    world.disk.create_dir(Path::new("/b")).unwrap();
    let context = Arc::new(context);
    for index in (0..2).map(PartitionIndex) {
        let partition = log_dirs.open_partition(&context, (TOPIC, "orders".into(), index), settings()).unwrap();
        assert!(move_log(&log_dirs, &partition).is_err_and(|error| error.to_string().contains("unmounted")));
    }
    assert_eq!(world.disk.list(Path::new("/b")).unwrap(), []);
}

#[test]
fn a_repaired_disk_keeps_its_log_if_the_rebuild_had_not_caught_up() {
    let (machine, log_dirs, _) = start_with_records(1);
    let (disk, failed) = (machine.boot_process().disk, log_dirs.ids().next().unwrap());
    disk.create_dir(Path::new(&format!("/data/rebuilt/{failed}/orders-0"))).unwrap();
    Log::create(Arc::clone(&disk), Path::new("/b/orders-0"), TOPIC, Default::default(), WallMillis(0)).unwrap();

    let (_, partition) = start(&machine, LastShutdown::ProcessCrash);
    assert_eq!((&*partition.log_dir(), partition.log_ends().end), (Path::new("/a"), Offset(BATCHES.into())));
}
