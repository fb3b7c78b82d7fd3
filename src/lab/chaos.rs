//! Generates the fault schedule of the `chaos` scenario from a seed.
//!
//! Usually one node is down at a time, sometimes two, and rarely all three. With several nodes down, the cluster cannot
//! acknowledge writes, but it must still keep every record that it has acknowledged.
//!
//! The same seed always produces the same schedule, and every schedule ends with all nodes running.

use std::collections::BTreeMap;
use std::time::Duration;

use super::report::FaultReport;
use crate::base::ids::NodeId;
use crate::base::rng::Rng;

/// An action that the schedule applies to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ChaosAction {
    Inject(FaultReport),
    /// Restarts a killed or stopped node, or resumes a paused one.
    Restore(FaultReport),
}

/// One entry of the schedule: when to apply which action to which node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ChaosStep {
    pub(super) at: Duration,
    pub(super) node: NodeId,
    pub(super) action: ChaosAction,
}

/// How long to wait before the first fault, so that the producers can write some records first.
const WARM_UP: Duration = Duration::from_secs(1);

/// The range of the random delay between two consecutive actions in the fault schedule.
const STEP_DELAY_MS: std::ops::Range<u64> = 100..1_500;

/// Generates a fault schedule from `seed`, in time order. The last steps restore every node that is still down.
pub(super) fn build_schedule(seed: u64, duration: Duration, nodes: &[NodeId]) -> Vec<ChaosStep> {
    let mut rng = Rng::new(seed);
    let mut down: BTreeMap<NodeId, FaultReport> = BTreeMap::new();
    let mut steps = Vec::new();
    let mut at = WARM_UP;
    while at < duration {
        let node = nodes[rng.below(nodes.len())];
        let action = match down.remove(&node) {
            Some(fault) => Some(ChaosAction::Restore(fault)),
            None => should_inject(down.len(), &mut rng).then(|| {
                let fault = pick_fault(&mut rng);
                down.insert(node, fault);
                ChaosAction::Inject(fault)
            }),
        };
        steps.extend(action.map(|action| ChaosStep { at, node, action }));
        at += Duration::from_millis(STEP_DELAY_MS.start + rng.next_u64() % (STEP_DELAY_MS.end - STEP_DELAY_MS.start));
    }
    let restore = |(node, fault)| ChaosStep { at: duration, node, action: ChaosAction::Restore(fault) };
    steps.extend(down.into_iter().map(restore));
    steps
}

/// Randomly decides whether to inject a fault next. The more nodes are already `down`, the less likely that is.
fn should_inject(down: usize, rng: &mut Rng) -> bool {
    match down {
        0 => true,
        1 => rng.one_in(4),
        _ => rng.one_in(10),
    }
}

fn pick_fault(rng: &mut Rng) -> FaultReport {
    match rng.below(5) {
        0 | 1 => FaultReport::Killed,
        2 | 3 => FaultReport::Paused,
        _ => FaultReport::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
    const DURATION: Duration = Duration::from_secs(120);

    #[test]
    fn schedule_is_determined_by_the_seed() {
        assert_eq!(build_schedule(7, DURATION, &NODES), build_schedule(7, DURATION, &NODES));
        assert_ne!(build_schedule(7, DURATION, &NODES), build_schedule(8, DURATION, &NODES));
    }

    #[test]
    fn every_fault_hits_a_running_node_and_is_later_undone() {
        for seed in 0..50 {
            let mut down = BTreeMap::new();
            for ChaosStep { node, action, .. } in build_schedule(seed, DURATION, &NODES) {
                match action {
                    ChaosAction::Inject(fault) => assert_eq!(down.insert(node, fault), None, "seed {seed}"),
                    ChaosAction::Restore(fault) => assert_eq!(down.remove(&node), Some(fault), "seed {seed}"),
                }
            }
            assert!(down.is_empty(), "seed {seed}: nodes {down:?} are still down");
        }
    }

    #[test]
    fn long_schedule_has_every_fault_kind_and_two_nodes_down_at_once() {
        for seed in 0..20 {
            let (mut faults, mut down, mut max_down) = (Vec::new(), 0, 0);
            for ChaosStep { action, .. } in build_schedule(seed, DURATION, &NODES) {
                match action {
                    ChaosAction::Inject(fault) => {
                        faults.push(fault);
                        down += 1;
                    }
                    ChaosAction::Restore(_) => down -= 1,
                }
                max_down = max_down.max(down);
            }
            for fault in [FaultReport::Killed, FaultReport::Stopped, FaultReport::Paused] {
                assert!(faults.contains(&fault), "seed {seed}: fault {fault} was never injected");
            }
            assert!(max_down >= 2, "seed {seed}");
        }
    }
}
