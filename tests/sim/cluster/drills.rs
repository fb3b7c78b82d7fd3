//! Faults in an order that chance would seldom find, each made for one rule. When they strike is left to the dice.

use dohle::base::ids::NodeId;

use super::PARTITIONS;
use super::faults::{Act, Acts};
use super::node::NAMES;
use super::watch::{Watch, place_of};
use crate::world::dice::Dice;

/// KIP-903: a leader's wish to take a follower into the ISR is held up on its way to the controller. Meanwhile the
/// follower's machine crashes; it comes back as another run, with less than it had.
pub fn late_proposal(dice: &Dice, watch: &Watch) -> Acts {
    let Some(active) = active(watch) else { return Acts::new() };
    let leaders = watch.partitions().filter_map(|(_, partition)| partition.state.leader.map(place_of));
    let Some(leader) = leaders.into_iter().find(|leader| *leader != active) else { return Acts::new() };
    let follower = third(leader, active);
    let (to_controller, to_leader) = ((NAMES[leader], NAMES[active]), (NAMES[follower], NAMES[leader]));
    let crash = dice.between(80, 400);
    let release = crash + dice.between(60, 500);
    vec![
        (0, Act::Kill(follower)),
        (1, Act::Start(follower)),
        (dice.between(1, 60), Act::HoldOneWay(to_controller)),
        (crash, Act::CrashMachine(follower)),
        (crash, Act::Cut(to_leader)),
        (crash + 1, Act::Start(follower)),
        (release, Act::Release(to_controller)),
        (release + dice.between(200, 1_000), Act::Join(to_leader)),
    ]
}

/// R6: what a follower acknowledged is held up on its way to the leader. Meanwhile another leads, who has less, and the
/// follower's log is cut. Then the first leads again, which the follower does not hear, and hears what is no longer so.
pub fn late_acks(dice: &Dice, watch: &Watch) -> Acts {
    let Some(active) = active(watch) else { return Acts::new() };
    let fits = |replicas: &[NodeId]| {
        let (leader, next) = (place_of(replicas[0]), place_of(replicas[1]));
        (leader == active || next == active).then_some((leader, next))
    };
    let fitting: Vec<_> = watch.partitions().filter_map(|(_, partition)| fits(&partition.replicas)).collect();
    if fitting.is_empty() {
        return Acts::new();
    }
    let (leader, next) = *dice.pick(&fitting);
    let follower = third(leader, next);
    if dice.chance(50) {
        return acks_of_a_deaf_follower(dice, [leader, next, follower]);
    }
    let (lagging, acks) = ((NAMES[leader], NAMES[next]), (NAMES[follower], NAMES[leader]));
    let news = (NAMES[active], NAMES[follower]);
    let begin = dice.between(200, 400);
    let drain = begin + dice.between(250, 700);
    let undrain = drain + dice.between(60, 350);
    let deaf = undrain + dice.between(0, 60) - dice.between(0, 50);
    let release = undrain + dice.between(300, 900);
    let end = release + dice.between(300, 900);
    let only_acks = if active == leader { Act::HoldOneWay(news) } else { Act::Release(acks) };
    vec![
        (0, Act::Undrain(leader)),
        (begin, Act::Slow(lagging, dice.between(60, 200))),
        (begin + dice.between(50, 200), Act::HoldOneWay(acks)),
        (drain, Act::Drain(leader)),
        (undrain, Act::Undrain(leader)),
        (deaf, Act::Hold(news)),
        (release, only_acks),
        (end, Act::Release(news)),
        (end, Act::Hurry(lagging)),
    ]
}

/// The same without a cut: the follower hears of neither change, so nothing is committed meanwhile. It is over before
/// the follower is fenced.
fn acks_of_a_deaf_follower(dice: &Dice, [leader, next, follower]: [usize; 3]) -> Acts {
    let (acks, aside) = ((NAMES[follower], NAMES[leader]), (NAMES[follower], NAMES[next]));
    let step = dice.between(60, 120);
    vec![
        (0, Act::Undrain(leader)),
        (2 * step, Act::HoldOneWay(acks)),
        (4 * step, Act::Hold(acks)),
        (4 * step, Act::Hold(aside)),
        (4 * step, Act::Drain(leader)),
        (5 * step, Act::Undrain(leader)),
        (6 * step, Act::HoldOneWay((NAMES[leader], NAMES[follower]))),
        (7 * step, Act::Release(acks)),
        (7 * step, Act::Release(aside)),
    ]
}

/// R3: a leader is the last one in sync and commits alone, because one disk failed and another process died. Then it
/// dies too, somebody without those records is elected, and others follow before the first comes back with them.
pub fn unclean_election(dice: &Dice, watch: &Watch) -> Acts {
    let Some(leader) = watch.unclean().and_then(|partition| partition.state.leader).map(place_of) else {
        return Acts::new();
    };
    let broken = (leader + 1 + dice.below(2) as usize) % NAMES.len();
    let elected = third(leader, broken);
    let alone = dice.between(100, 1_000);
    let dies = alone + dice.between(300, 1_500);
    let mended = dies + dice.between(500, 2_000);
    vec![
        (0, Act::FailSync(broken)),
        (alone, Act::Kill(elected)),
        (dies, Act::Stop(leader)), // or its checkpoint would not know all that it committed
        (dies + dice.between(0, 500), Act::Start(elected)),
        (mended, Act::Start(broken)),
        (mended + dice.between(500, 2_000), Act::Start(leader)),
    ]
}

/// One controller loses the one that rules, and nobody else. Whoever has its metadata from there has to look elsewhere,
/// because meanwhile there is news.
pub fn lost_leader(dice: &Dice, watch: &Watch) -> Acts {
    let Some(active) = active(watch) else { return Acts::new() };
    let lost = (active + 1 + dice.below(NAMES.len() as u64 - 1) as usize) % NAMES.len();
    let (link, drained) = ((NAMES[active], NAMES[lost]), third(active, lost));
    let drain = dice.between(100, 1_500);
    vec![
        (0, Act::Cut(link)),
        (drain, Act::Drain(drained)),
        (drain + dice.between(300, 1_000), Act::Undrain(drained)),
        (dice.between(7_000, 10_000), Act::Join(link)),
    ]
}

/// One of a partition's two replicas is to be replaced while the one that stays, or the one that comes, is down. The
/// move is called off before that one is back, or too late.
pub fn swapped_replica(dice: &Dice, coming: usize, leaving: usize) -> Acts {
    let partition = dice.below(PARTITIONS as u64) as usize;
    let down = *dice.pick(&[coming, third(coming, leaving)]);
    let dies = dice.between(200, 600);
    let swap = dies + dice.between(100, 600);
    vec![
        (0, Act::MoveAway(partition, coming)),
        (dies, Act::Kill(down)),
        (swap, Act::MoveAway(partition, leaving)),
        (swap + dice.between(50, 2_000), Act::CancelMove(partition)),
        (swap + dice.between(300, 1_500), Act::Start(down)),
        (swap + 2_500, Act::Spread(partition)),
    ]
}

/// Slows down the disk of one node, or those of all nodes.
pub fn slow_disks(dice: &Dice, at: usize, lasts: u64) -> Acts {
    let (nodes, ms) = (if dice.chance(50) { at..at + 1 } else { 0..NAMES.len() }, dice.between(50, 500));
    nodes.flat_map(|at| [(0, Act::SetSyncLatency(at, ms)), (lasts, Act::SetSyncLatency(at, 0))]).collect()
}

/// Raises the round trip between all nodes to up to 300 ms.
pub fn slow_network(dice: &Dice, lasts: u64) -> Acts {
    let ms = dice.between(50, 150);
    let links = (0..NAMES.len()).map(|at| (NAMES[at], NAMES[(at + 1) % NAMES.len()]));
    links.flat_map(|link| [(0, Act::Slow(link, ms)), (lasts, Act::Hurry(link))]).collect()
}

fn active(watch: &Watch) -> Option<usize> {
    watch.newest().cluster().controller.map(|controller| place_of(controller.node))
}

/// The one who is neither.
fn third(one: usize, other: usize) -> usize {
    (0..NAMES.len()).find(|at| *at != one && *at != other).expect("there are three")
}
