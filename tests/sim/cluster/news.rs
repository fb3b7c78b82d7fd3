//! Whether news reaches every broker that could have it: who can talk to a controller that knows what was committed
//! five seconds ago, and could all that time, knows it too.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dohle::base::ids::MetadataIndex;

use super::faults::Faults;
use super::node::{Inside, NAMES, Place};

/// How long a broker may take to find somebody who has news.
const PATIENCE: Duration = Duration::from_secs(5);
/// How far behind a controller may be to count as one who has them.
const LEVEL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct News {
    /// Up to where the log was known somewhere, and since when.
    known: VecDeque<(Duration, MetadataIndex)>,
    /// Since when one node, in this run, could have had all news of another one, in that run.
    sources: BTreeMap<(usize, usize), (u64, u64, Duration)>,
}

impl News {
    /// Looks at every broker, and says who is kept in the dark.
    pub fn check(&mut self, places: &[Place], newest: MetadataIndex, faults: &Faults, now: Duration) -> Vec<String> {
        if self.known.back().is_none_or(|(_, last)| *last < newest) {
            self.known.push_back((now, newest));
        }
        while self.known.get(1).is_some_and(|(since, _)| *since + PATIENCE <= now) {
            self.known.pop_front();
        }
        let (due, level) = (self.known_for(PATIENCE, now), self.known_for(LEVEL, now));
        let inside: Vec<Option<Inside>> = places.iter().map(healthy).collect();
        let mut wrong = Vec::new();
        for (at, broker) in inside.iter().enumerate() {
            let mut informed = None;
            for (other, source) in inside.iter().enumerate().filter(|(other, _)| *other != at) {
                let is_source = |source: &&Inside| {
                    let controller = source.controller.get();
                    controller.is_ok_and(|it| it.image().applied() >= level) && faults.is_whole(NAMES[at], NAMES[other])
                };
                let Some((broker, source)) = broker.as_ref().zip(source.as_ref().filter(is_source)) else {
                    self.sources.remove(&(at, other));
                    continue;
                };
                let since = self.sources.entry((at, other)).or_insert((broker.run, source.run, now));
                if (since.0, since.1) != (broker.run, source.run) {
                    *since = (broker.run, source.run, now);
                }
                if since.2 + PATIENCE <= now {
                    informed = Some(other);
                }
            }
            let applied = broker.as_ref().map(|broker| broker.broker.image().applied());
            if let (Some(other), Some(applied)) = (informed, applied.filter(|applied| *applied < due)) {
                self.sources.retain(|(who, _), _| *who != at); // said once
                let (name, other) = (NAMES[at], NAMES[other]);
                wrong.push(format!("{name} has metadata up to {applied} only, {other} has had {due} for {PATIENCE:?}"));
            }
        }
        wrong
    }

    /// Up to where the log has been known for so long.
    fn known_for(&self, long: Duration, now: Duration) -> MetadataIndex {
        let known = self.known.iter().rev().find(|(since, _)| *since + long <= now);
        known.map_or(MetadataIndex::default(), |(_, index)| *index)
    }
}

/// The node, if it is running and nothing is wrong with its disk.
fn healthy(place: &Place) -> Option<Inside> {
    let slot = place.slot();
    slot.inside.clone().filter(|_| !slot.is_excused && !place.machine.gate.is_closed())
}
