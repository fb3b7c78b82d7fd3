//! Performs the steps that `claims.rs` decides, creates the cluster's directory, and makes an operator's claim.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use super::claims::{Role, Step, begin_generation, next_step};
use super::error::OperationError;
use super::lost_objects::find_lost_directory;
use super::standstill::{RunningTime, StandstillDetector};
use super::take_checks::check_take;
use crate::base::error::HintedError;
use crate::base::ids::NodeId;
use crate::broker::Broker;
use crate::controller::{Command, RemoteCommand};
use crate::metadata::Image;
use crate::metadata::record::RecordOrigin;
use crate::metadata::remote::{Claim, Ownership, RemoteStore};
use crate::remote::{Bucket, MARKER_KEY, RemoteAccess, claim_key, fork_key, unproven_key};

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The most steps in one round. A broker that finishes another's claim and then makes its own needs seven.
const MAX_STEPS: usize = 12;

/// The content of the marker, the claims and the notices, of which only the names matter.
const OWNER_TEXT: &str = "A Dohle cluster uses this directory. Do not delete this object.\n";
const FORK_TEXT: &str = "Two copies of a Dohle cluster may have run with this directory.\n";

/// Measures how long the claim has stayed the same.
pub(super) struct Schedule {
    interval: Duration,
    claim: Option<Claim>,
    changed_at: Instant,
    has_seen_change: bool,
    standstill: StandstillDetector,
}

impl Schedule {
    pub fn new(image: &Image, interval: Duration, running: RunningTime) -> Self {
        let mut standstill = StandstillDetector::new(interval, running);
        if let Some(store) = image.remote().store() {
            standstill.observe(store);
        }
        let claim = image.remote().store().map(|store| store.claim);
        Self { interval, claim, changed_at: Instant::now(), has_seen_change: false, standstill }
    }

    /// Notes the current claim, and returns the role of `node`.
    pub fn observe(&mut self, node: NodeId, image: &Image, store: &RemoteStore) -> Role {
        self.standstill.observe(store);
        if self.claim != Some(store.claim) {
            self.claim = Some(store.claim);
            self.changed_at = Instant::now();
            self.has_seen_change = true;
        }
        let unfenced: Vec<NodeId> = image.remote_brokers().filter(|broker| image.nodes().is_active(*broker)).collect();
        Role::of(node, store.keeper, self.has_seen_change, &unfenced)
    }

    fn is_due(&mut self, node: NodeId, image: &Image, store: &RemoteStore) -> bool {
        let role = self.observe(node, image, store);
        self.changed_at.elapsed() >= role.renewal_delay(self.interval)
    }
}

/// The state of the directory to which a broker's URL leads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sight {
    Directory,
    NoMarker,
    NoClaim,
}

impl Sight {
    pub fn check(self) -> Result<(), HintedError> {
        let problem = match self {
            Self::Directory => return Ok(()),
            Self::NoMarker => "this node does not find the cluster's marker in the store",
            Self::NoClaim => "this node finds the cluster's marker in the store, but not its latest claim",
        };
        Err(HintedError::new(problem)
            .with_hint("check that dohle.remote.url leads to the same bucket or mounted directory on every broker")
            .with_hint("if the objects under owner/ were deleted, run `dohle remote claim`"))
    }
}

/// Takes steps until there is nothing to do. Without a schedule, it begins a round only if the cluster is outbid.
pub(super) async fn run_round(
    broker: &Broker,
    bucket: &Bucket,
    schedule: Option<&mut Schedule>,
) -> Result<Sight, HintedError> {
    take_steps(broker, bucket, schedule, false).await
}

/// Works like [`run_round`], but begins a round at once if `is_urgent` is set.
async fn take_steps(
    broker: &Broker,
    bucket: &Bucket,
    mut schedule: Option<&mut Schedule>,
    is_urgent: bool,
) -> Result<Sight, HintedError> {
    let node = broker.node();
    let mut owner = bucket.read_owner().await?;
    let mut has_renewed = false;
    for _ in 0..MAX_STEPS {
        let image = broker.image();
        let store = find_store(&image)?.clone();
        let is_due = is_urgent || schedule.as_mut().is_some_and(|schedule| schedule.is_due(node, &image, &store));
        drop(image);

        // Only an operator's claim has no schedule, and it ends the effect of a false alarm at once.
        let has_stood_still = match schedule.as_mut() {
            Some(schedule) => schedule.standstill.check(&store, &owner),
            None => StandstillDetector::default().check(&store, &owner),
        };

        // A round that takes longer than the interval must still end.
        let token = broker.world().entropy.next_u64();
        match next_step(node, &store, &owner, is_due && !has_renewed, has_stood_still, token) {
            Step::Submit(command) => {
                has_renewed |= matches!(*command, Command::Remote(RemoteCommand::RenewRemoteClaim { .. }));
                submit(broker, &command, "KeepRemoteStore").await?;
                if broker.image().remote().store() == Some(&store) {
                    return Err("this node has not yet received the result of its claim or report".into());
                }
            }
            Step::Put(key) => {
                // A forked cluster writes only its notice. The fork marker comes first, so a failure repeats both, and
                // a marker that an operator has deleted does not return.
                if store.is_forked {
                    bucket.put(&fork_key(store.claim.number, store.claim.token), FORK_TEXT.into()).await?;
                } else if store.ownership != Ownership::Foreign && store.inherited_before == Some(store.claim) {
                    // This cluster may be a clone, and its original may be recovered before it notices any conflict.
                    bucket.put(&unproven_key(store.claim.number, store.claim.token), FORK_TEXT.into()).await?;
                }
                bucket.put(&key, OWNER_TEXT.into()).await?;
                owner = bucket.read_owner().await?;
            }
            Step::Delete(keys) => return bucket.delete(&keys).await.map(|()| Sight::Directory).map_err(Into::into),
            Step::Missing => return Ok(if owner.has_marker { Sight::NoClaim } else { Sight::NoMarker }),
            Step::Wait => return Ok(Sight::Directory),
        }
    }
    Err("the round did not end, because the store is slow or does not list what was written to it".into())
}

/// A directory that this process proposes for the cluster.
///
/// The marker is written before the metadata records the name. No other node knows the name until then, so only one
/// ever writes the marker. Nodes whose URLs lead to different places therefore cannot all see it (T7).
pub(super) struct Proposal {
    directory: String,
    token: u64,
    bucket: Bucket,
}

impl Proposal {
    pub fn new(broker: &Broker, access: &RemoteAccess) -> Self {
        let entropy = &broker.world().entropy;
        let directory = format!("{}.{:016x}", broker.cluster(), entropy.next_u64());
        let bucket = Bucket::new(Arc::clone(access.store()), &directory, Arc::clone(access.stats()));
        Self { directory, token: entropy.next_u64(), bucket }
    }

    fn keys(&self) -> [String; 2] {
        [MARKER_KEY.to_owned(), claim_key(1, self.token)]
    }

    /// Proposes the new directory, unless lost metadata has had one. Nothing is written to that one, so the first round
    /// finds another's claim there, and the directory becomes foreign as after any recovery (T8).
    pub async fn propose(&self, broker: &Broker, access: &RemoteAccess) -> Result<(), HintedError> {
        let is_recovered = broker.image().remote().logs().any(|(_, _, log)| log.is_recovered());
        let lost = if is_recovered {
            Box::pin(find_lost_directory(Arc::clone(access.store()), broker.cluster())).await?
        } else {
            None
        };
        if lost.is_none() {
            for key in self.keys() {
                self.bucket.put(&key, OWNER_TEXT.into()).await?;
            }
        }
        let directory = lost.unwrap_or_else(|| self.directory.clone());
        let command =
            Command::Remote(RemoteCommand::CreateRemoteStore { node: broker.node(), directory, token: self.token });
        submit(broker, &command, "CreateRemoteStore").await
    }

    /// Deletes the directory if the cluster has chosen another one. That choice is final.
    pub async fn settle(self, chosen: &str) {
        if chosen == self.directory {
            info!(event = "remote.directory_created", directory = chosen, "created the cluster's remote directory");
        } else {
            // If this fails, two tiny objects remain that nothing reads.
            drop(self.bucket.delete(&self.keys()).await);
        }
    }
}

/// A claim of an operator that has passed its checks.
struct PlannedTake {
    bucket: Bucket,
    number: u64,
    has_marker: bool,
    /// Whether another cluster may have claimed the directory, and no round has noticed that yet.
    has_unnoticed_loss: bool,
    /// The metadata whose segment lists a takeover must keep, if one is needed.
    takeover: Option<Arc<Image>>,
}

/// An operator's decisions about the uploads that the metadata lacks.
#[derive(Clone, Copy, Debug)]
pub struct TakeOptions {
    /// Gives up the uploads for which no leader is looking.
    pub accepts_loss: bool,
    /// Lets the leaders that are looking for uploads after a recovery adopt what they find (T6).
    pub adopts_uploads: bool,
}

/// Makes the checks of [`take_store`], and changes nothing.
pub async fn validate_take(broker: &Broker, accepts_loss: bool) -> Result<(), OperationError> {
    plan_take(broker, accepts_loss).await.map(drop)
}

pub(super) fn find_access(broker: &Broker) -> Result<&Arc<RemoteAccess>, HintedError> {
    let no_url = || HintedError::new("this node has no object store").with_hint("set dohle.remote.url on every broker");
    broker.remote().ok_or_else(no_url)
}

async fn plan_take(broker: &Broker, accepts_loss: bool) -> Result<PlannedTake, OperationError> {
    let bucket = find_access(broker)?.bucket()?;
    let owner = bucket.read_owner().await?;
    let image = broker.image();
    let store = find_store(&image)?;

    Box::pin(check_take(&bucket, &image, store, &owner, accepts_loss)).await?;
    let number = begin_generation(store, &owner).ok_or_else(|| {
        HintedError::new("an object under owner/ in the store has a number that no claim can exceed")
            .with_hint("delete the claim or conflict notice with the highest number")
    })?;

    // This claim would put the takeover of a failed one into effect, which may be that of another copy.
    let has_unfinished_takeover = owner.takeovers.iter().any(|(taken, _)| *taken > store.claim.number);
    let needs_takeover = store.ownership == Ownership::Foreign || has_unfinished_takeover;
    let takeover = needs_takeover.then(|| Arc::clone(&image));
    let has_unnoticed_loss = store.ownership != Ownership::Foreign && store.is_outbid(&owner.claims);
    Ok(PlannedTake { bucket, number, has_marker: owner.has_marker, has_unnoticed_loss, takeover })
}

/// Makes this cluster the sole owner of its directory, on an operator's word that no other cluster needs it (T8). The
/// cluster then deletes unused objects even if it has inherited them. The function also replaces a marker or claims
/// that were deleted. It may be repeated after any failure.
pub async fn take_store(broker: &Broker, options: TakeOptions) -> Result<(), OperationError> {
    let TakeOptions { accepts_loss, adopts_uploads } = options;

    // Compete for the next number first. If this cluster wins it, no existing copy can win before the claim below. If
    // it loses, the controller knows that the directory was foreign, so the other cluster's backup is not trusted.
    let is_foreign = find_store(&broker.image())?.ownership == Ownership::Foreign;
    if !is_foreign {
        let bucket = find_access(broker)?.bucket()?;
        Box::pin(take_steps(broker, &bucket, None, true)).await?;
    }

    let PlannedTake { bucket, number, has_marker, has_unnoticed_loss, takeover } =
        plan_take(broker, accepts_loss).await?;
    if has_unnoticed_loss {
        let error = HintedError::new("the store has a claim that this node's metadata does not have yet");
        return Err(error.with_hint("run `dohle remote claim` again").into());
    }
    if !has_marker {
        bucket.put(MARKER_KEY, OWNER_TEXT.into()).await?;
    }

    let token = broker.world().entropy.next_u64();
    let has_takeover = takeover.is_some();
    if let Some(image) = takeover {
        Box::pin(bucket.write_takeover(number, token, &image)).await?;
    }
    let take = RemoteCommand::TakeRemoteStore { node: broker.node(), number, token, has_takeover, adopts_uploads };
    submit(broker, &Command::Remote(take), "TakeRemoteStore").await?;
    warn!(
        event = "remote.store_claimed",
        number, adopts_uploads, "an operator claimed the directory in the store for this cluster"
    );
    Box::pin(run_round(broker, &bucket, None)).await?.check()?;

    let has_won = broker.image().remote().store().is_some_and(|store| {
        let is_verified = store.is_claim_verified || store.previous_claim.is_some();
        store.claim.number >= number && is_verified && store.ownership == Ownership::Sole
    });
    if has_won {
        return Ok(());
    }
    let error = HintedError::new("the claim was not confirmed, so another cluster may be claiming the directory too");
    Err(error.with_hint("stop the other cluster, then run `dohle remote claim` again").into())
}

fn find_store(image: &Image) -> Result<&RemoteStore, HintedError> {
    image.remote().store().ok_or_else(|| "the cluster has no directory in the store yet".into())
}

pub(super) async fn submit(broker: &Broker, command: &Command, api: &str) -> Result<(), HintedError> {
    let origin = RecordOrigin {
        principal: "broker".to_owned(),
        api: api.to_owned(),
        reason: "the node maintains the cluster's directory in the store".to_owned(),
        ..RecordOrigin::default()
    };
    let submitted = Box::pin(broker.submit(command, &origin, SUBMIT_TIMEOUT)).await;
    submitted.map(drop).map_err(|error| HintedError::new(error.to_string()))
}
