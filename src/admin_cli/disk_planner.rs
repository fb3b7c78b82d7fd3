//! Plans the moves of replicas between the log directories of one broker. It does no I/O.
//!
//! A disk's *capacity* is the size of its replicas plus its free space, so other files on it count against it. Its
//! *load* is the weight of its replicas, and its *fill* is the load divided by the capacity. A balanced broker has
//! about the same fill on every disk. Failed, stalled and cordoned disks take no part.
//!
//! Balancing converges, because each move lowers the sum of `load² / capacity` over all disks. A plan moves a replica
//! at most once, and does not count on the space that its moves free, so they may run in any order. A further plan can
//! therefore find more to do.

use serde::Serialize;

use crate::base::limits::purge_margin;
use crate::grpc::admin::{Disk, DiskReplica};

/// The weight that a replica has in addition to its size. It spreads the empty replicas, which will grow.
const BASE_WEIGHT_BYTES: u64 = 1 << 20;

/// A disk gives up replicas only if its fill exceeds that of another by this factor, so that ordinary growth causes no
/// moves.
const TOLERATED_RATIO: f64 = 1.1;

/// A replica moves only if its source would still be the fuller disk after this part of the replica has moved. Any part
/// above one half lowers the sum. The margin keeps a replica from moving back when the free space changes slightly.
const DECISIVE_PART: f64 = 0.75;

/// The move of one replica to another log directory of its broker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct DiskMove {
    pub topic: String,
    pub partition: i32,
    pub from: String,
    pub to: String,
    pub size_bytes: u64,
}

/// The moves that empty a log directory.
#[derive(Default)]
pub(super) struct DrainPlan {
    pub moves: Vec<DiskMove>,
    /// The number of replicas for which no other directory has room.
    pub unplaced: usize,
}

/// A disk that may receive replicas, as it will be after the moves that are planned so far.
struct PlannedDisk<'a> {
    path: &'a str,
    capacity: f64,
    load: f64,
    /// The bytes that moves may still write to the disk.
    room: u64,
    /// The replicas that have not been moved, from the smallest to the largest.
    replicas: Vec<&'a DiskReplica>,
}

impl<'a> PlannedDisk<'a> {
    fn new(disk: &'a Disk) -> Self {
        let replicas = sort_by_size(disk);
        let used: u64 = disk.replicas.iter().map(|replica| replica.size_bytes).sum();

        // The broker would accept moves until the disk is almost full. By then, it would have dropped its copies of
        // deleted topics, and producers would be about to fail.
        let reserve = purge_margin(disk.total_bytes);
        Self {
            path: &disk.path,
            capacity: used.saturating_add(disk.free_bytes).max(1) as f64,
            load: replicas.iter().map(|replica| weigh(replica)).sum(),
            room: disk.free_bytes.saturating_sub(reserve),
            replicas,
        }
    }

    /// Returns the fill that the disk would have with this change of its load.
    fn fill_with(&self, change: f64) -> f64 {
        (self.load + change) / self.capacity
    }

    /// A full disk does not take even an empty replica, because that replica could not be written to.
    fn has_room_for(&self, replica: &DiskReplica) -> bool {
        replica.size_bytes < self.room
    }

    fn receive(&mut self, replica: &DiskReplica, from: &str) -> DiskMove {
        self.load += weigh(replica);
        self.room -= replica.size_bytes;
        DiskMove {
            topic: replica.topic.clone(),
            partition: replica.partition,
            from: from.to_owned(),
            to: self.path.to_owned(),
            size_bytes: replica.size_bytes,
        }
    }
}

fn weigh(replica: &DiskReplica) -> f64 {
    replica.size_bytes.saturating_add(BASE_WEIGHT_BYTES) as f64
}

/// Returns the replicas that are in use on a disk, from the smallest to the largest.
fn sort_by_size(disk: &Disk) -> Vec<&DiskReplica> {
    let mut replicas: Vec<&DiskReplica> = disk.replicas.iter().filter(|replica| !replica.is_incoming).collect();
    replicas.sort_by_key(|replica| replica.size_bytes);
    replicas
}

pub(super) fn takes_replicas(disk: &Disk) -> bool {
    !disk.is_failed && !disk.is_stalled && !disk.is_cordoned
}

/// Plans the moves that even out the fill of a broker's disks.
pub(super) fn plan_balance(disks: &[Disk]) -> Vec<DiskMove> {
    let mut disks: Vec<_> = disks.iter().filter(|disk| takes_replicas(disk)).map(PlannedDisk::new).collect();
    let mut moves = Vec::new();
    while let Some((source, position, target)) = find_improvement(&disks) {
        let replica = disks[source].replicas.remove(position);
        disks[source].load -= weigh(replica);
        let from = disks[source].path;
        moves.push(disks[target].receive(replica, from));
    }
    moves
}

/// Returns the source of the next move, the position of its replica, and its target. Prefers the fullest source, the
/// emptiest target and the largest replica, which needs the fewest moves.
fn find_improvement(disks: &[PlannedDisk<'_>]) -> Option<(usize, usize, usize)> {
    let mut by_fill: Vec<usize> = (0..disks.len()).collect();
    by_fill.sort_by(|one, other| disks[*one].fill_with(0.0).total_cmp(&disks[*other].fill_with(0.0)));
    for &source in by_fill.iter().rev() {
        for &target in &by_fill {
            let from = &disks[source];
            let to = &disks[target];
            if from.fill_with(0.0) <= to.fill_with(0.0) * TOLERATED_RATIO {
                break;
            }

            // If a replica is worth moving, so is every smaller one.
            let worth_moving = from.replicas.partition_point(|replica| {
                let part = weigh(replica) * DECISIVE_PART;
                to.has_room_for(replica) && to.fill_with(part) < from.fill_with(-part)
            });
            if worth_moving > 0 {
                return Some((source, worth_moving - 1, target));
            }
        }
    }
    None
}

/// Plans the moves that empty the directory `path`. Each replica goes to the disk that it leaves least full.
pub(super) fn plan_drain(disks: &[Disk], path: &str) -> DrainPlan {
    let others = disks.iter().filter(|disk| takes_replicas(disk) && disk.path != path);
    let mut targets: Vec<_> = others.map(PlannedDisk::new).collect();
    let leaving = disks.iter().find(|disk| disk.path == path).map(sort_by_size).unwrap_or_default();

    // The largest replicas go first, while there is still the most room.
    let mut plan = DrainPlan::default();
    for replica in leaving.into_iter().rev() {
        let weight = weigh(replica);
        let with_room = targets.iter_mut().filter(|target| target.has_room_for(replica));
        match with_room.min_by(|one, other| one.fill_with(weight).total_cmp(&other.fill_with(weight))) {
            Some(target) => plan.moves.push(target.receive(replica, path)),
            None => plan.unplaced += 1,
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    /// Returns a disk that has replicas of these sizes, and no other files.
    fn disk(path: &str, total_bytes: u64, sizes: &[u64]) -> Disk {
        let replica = |(partition, size): (i32, &u64)| DiskReplica {
            topic: format!("from{path}"),
            partition,
            size_bytes: *size,
            is_incoming: false,
        };
        Disk {
            path: path.to_owned(),
            total_bytes,
            free_bytes: total_bytes - sizes.iter().sum::<u64>(),
            replicas: (0..).zip(sizes).map(replica).collect(),
            ..Disk::default()
        }
    }

    /// Runs the moves in order, and checks that each leaves its target enough room. The sources are deleted last.
    fn apply(disks: &mut [Disk], moves: &[DiskMove]) {
        let position = |disks: &[Disk], path: &str| disks.iter().position(|disk| disk.path == path).unwrap();
        for it in moves {
            let source = &mut disks[position(disks, &it.from)];
            let is_moved = |replica: &DiskReplica| replica.topic == it.topic && replica.partition == it.partition;
            let index = source.replicas.iter().position(is_moved).expect("the source should have the replica");
            let replica = source.replicas.remove(index);

            let target = &mut disks[position(disks, &it.to)];
            assert!(!target.is_failed && !target.is_cordoned, "{it:?} has an unusable target");
            let reserve = purge_margin(target.total_bytes);
            assert!(target.free_bytes >= replica.size_bytes + reserve, "{it:?} fills its target");
            target.free_bytes -= replica.size_bytes;
            target.replicas.push(replica);
        }
        for it in moves {
            let source = position(disks, &it.from);
            disks[source].free_bytes += it.size_bytes;
        }
    }

    fn balance(mut disks: Vec<Disk>) -> Vec<usize> {
        let moves = plan_balance(&disks);
        apply(&mut disks, &moves);
        assert_eq!(plan_balance(&disks), []);
        disks.iter().map(|disk| disk.replicas.len()).collect()
    }

    #[test]
    fn a_new_disk_gets_a_share_that_matches_its_capacity() {
        let old = || disk("/a", 100 * GIB, &[GIB; 12]);
        assert_eq!(balance(vec![old(), disk("/b", 100 * GIB, &[])]), [6, 6]);
        assert_eq!(balance(vec![old(), disk("/b", 300 * GIB, &[])]), [3, 9]);
        let has_other_files = Disk { free_bytes: 20 * GIB, ..disk("/b", 100 * GIB, &[]) };
        assert_eq!(balance(vec![old(), has_other_files]), [10, 2]);
        assert_eq!(balance(vec![disk("/a", GIB, &[0; 8]), disk("/b", GIB, &[])]), [4, 4]);
    }

    #[test]
    fn a_move_that_only_shifts_the_imbalance_is_not_planned() {
        assert_eq!(plan_balance(&[disk("/a", 100 * GIB, &[GIB]), disk("/b", 101 * GIB, &[])]), []);
        assert_eq!(plan_balance(&[disk("/a", GIB, &[MIB; 105]), disk("/b", GIB, &[MIB; 100])]), []);
    }

    #[test]
    fn a_drain_counts_the_replicas_that_fit_nowhere() {
        let plan = plan_drain(&[disk("/a", 100 * GIB, &[GIB, 20 * GIB]), disk("/b", 10 * GIB, &[])], "/a");
        assert_eq!(plan.moves.iter().map(|it| it.size_bytes).collect::<Vec<_>>(), [GIB]);
        assert_eq!(plan.unplaced, 1);
    }

    #[test]
    fn a_stalled_disk_is_neither_a_target_nor_a_source_of_balancing() {
        let stalled = |sizes: &[u64]| Disk { is_stalled: true, ..disk("/b", 100 * GIB, sizes) };
        let disks = [disk("/a", 100 * GIB, &[GIB; 4]), stalled(&[]), disk("/c", 100 * GIB, &[GIB; 4])];
        assert_eq!(plan_balance(&disks), []);
        assert_eq!(plan_drain(&disks, "/a").moves.iter().map(|it| it.to.as_str()).collect::<Vec<_>>(), ["/c"; 4]);
        assert_eq!(plan_balance(&[disk("/a", 100 * GIB, &[]), stalled(&[GIB; 4])]), []);
    }

    #[test]
    fn a_plan_does_not_make_a_disk_drop_its_deleted_topics() {
        let source = disk("/a", 100 * GIB, &[2 * GIB; 49]);
        let has_deleted_topics = Disk { free_bytes: 6 * GIB, ..disk("/b", 100 * GIB, &[]) };
        let disks = [source, has_deleted_topics];
        assert_eq!(plan_balance(&disks), []);
        assert_eq!(plan_drain(&disks, "/a").unplaced, 49);
    }

    fn random_disks(rng: &mut Rng) -> Vec<Disk> {
        let mut disks = Vec::new();
        for number in 0..2 + rng.below(5) {
            let max_mib = rng.choose(&[0, 10, 1_000, 50_000]);
            let sizes: Vec<u64> = (0..rng.below(40)).map(|_| rng.below(max_mib) as u64 * MIB).collect();
            let free_bytes = rng.choose(&[0, 70 * MIB, GIB, 100 * GIB, 4_000 * GIB]);
            let other_files = rng.choose(&[GIB, 500 * GIB]);
            let total_bytes = sizes.iter().sum::<u64>() + free_bytes + other_files;
            let usable = Disk { free_bytes, ..disk(&format!("/{number}"), total_bytes, &sizes) };
            disks.push(match rng.below(10) {
                0 => Disk { path: usable.path, is_failed: true, ..Disk::default() },
                1 => Disk { is_cordoned: true, ..usable },
                _ => usable,
            });
        }
        disks
    }

    /// Returns the load and the capacity of each disk that takes part in balancing.
    fn measure(disks: &[Disk]) -> Vec<(f64, f64)> {
        let measure_one = |disk: &Disk| {
            let bytes: u64 = disk.replicas.iter().map(|replica| replica.size_bytes).sum();
            let load = bytes + disk.replicas.len() as u64 * MIB;
            (load as f64, (bytes + disk.free_bytes).max(1) as f64)
        };
        disks.iter().filter(|disk| takes_replicas(disk)).map(measure_one).collect()
    }

    #[test]
    fn balancing_random_disks_converges_without_filling_one() {
        let mut total_moves = 0;
        for seed in 0..1_000 {
            let mut disks = random_disks(&mut Rng::new(seed));
            let cordoned: Vec<Disk> = disks.iter().filter(|disk| disk.is_cordoned).cloned().collect();
            let highest_fill = |disks: &[Disk]| measure(disks).iter().map(|(load, of)| load / of).fold(0.0, f64::max);
            for round in 0.. {
                assert!(round < 10, "seed {seed} did not converge");
                let moves = plan_balance(&disks);
                if moves.is_empty() {
                    break;
                }
                let sum = |disks: &[Disk]| measure(disks).iter().map(|(load, of)| load * load / of).sum::<f64>();
                let before = (sum(&disks), highest_fill(&disks));
                apply(&mut disks, &moves);
                assert!(sum(&disks) <= before.0 * 1.000_001, "seed {seed} became less even");
                assert!(highest_fill(&disks) <= before.1 * 4.0 / 3.0, "seed {seed} overloaded a disk");
                total_moves += moves.len();
            }
            assert!(cordoned.iter().all(|disk| disks.contains(disk)), "seed {seed} changed a cordoned disk");

            // No disk is left with a replica that would fit on a clearly emptier one without overtaking it.
            let usable = || disks.iter().filter(|disk| takes_replicas(disk)).zip(measure(&disks));
            for (source, (load, capacity)) in usable() {
                let Some(smallest) = source.replicas.iter().map(|replica| replica.size_bytes).min() else { continue };
                let weight = (smallest + MIB) as f64;
                for (target, (target_load, target_capacity)) in usable() {
                    let fits = target.free_bytes > smallest + purge_margin(target.total_bytes);
                    let is_emptier = (target_load + weight) / target_capacity * 1.1 < (load - weight) / capacity;
                    assert!(!(fits && is_emptier), "seed {seed} left {} emptier than {}", target.path, source.path);
                }
            }
        }
        assert!(total_moves > 10_000, "only {total_moves} moves were checked");
    }

    #[test]
    fn draining_a_random_disk_leaves_only_what_fits_nowhere() {
        for seed in 0..1_000 {
            let mut disks = random_disks(&mut Rng::new(seed));
            let plan = plan_drain(&disks, "/0");
            apply(&mut disks, &plan.moves);
            assert_eq!(disks[0].replicas.len(), plan.unplaced, "seed {seed}");
            for replica in &disks[0].replicas {
                let has_room = |disk: &Disk| {
                    takes_replicas(disk) && disk.free_bytes > replica.size_bytes + purge_margin(disk.total_bytes)
                };
                assert!(!disks[1..].iter().any(has_room), "seed {seed} left {replica:?} behind");
            }
        }
    }
}
