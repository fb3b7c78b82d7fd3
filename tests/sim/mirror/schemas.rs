//! Registers schemas at the source, and checks the schema registry of the mirror (I42):
//!
//! - Every schema that the mirror serves has the id and the text that it has at the source.
//! - The mirror refuses registrations until it is promoted, even before it has a copy of `_schemas`.
//! - After a planned promotion, no acknowledged schema is missing. A forced one may lose any of them.
//! - After either promotion, a new schema gets no id that was copied, or that the source has acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dohle::controller::Command;
use futures_util::FutureExt;
use serde_json::Value;
use tokio::time::sleep;

use super::operator::{self, NAME};
use super::{Mirroring, RETRY_BACKOFF, Site, poll_until, run_with_background};
use crate::cluster::schemas::{build_registration, send_request};
use crate::world::rng::SharedRng;

/// The error code with which a mirrored registry refuses a change.
const NOT_PERMITTED: u32 = 42205;

/// The responses of both registries. Each schema has a unique name, which starts with the name of its site.
#[derive(Default)]
pub struct SchemaHistory {
    /// The name of the schema that either cluster has connected with each id.
    names: BTreeMap<i64, String>,
    /// The ids that the source has acknowledged.
    acknowledged: BTreeSet<i64>,
    /// The ids and texts that the mirror has served, apart from those of its own schemas.
    copied: BTreeSet<(i64, String)>,
    has_rejection: bool,
}

/// Keeps registering schemas at the source.
pub async fn register_at_source(mirroring: &Mirroring, rng: SharedRng) {
    let source = &mirroring.source;
    // The first registration creates `_schemas`, so this lets the mirror get a request while it has no copy.
    poll_until(|| mirroring.schemas.borrow().has_rejection).await;
    for number in 0..u64::MAX {
        let node = *rng.pick(source.hosts);
        match register(mirroring, source, node, number).await {
            Some(Ok(id)) => {
                mirroring.schemas.borrow_mut().acknowledged.insert(id);
            }
            Some(Err(error)) => mirroring.check(Err(format!("{node} of the source rejected a schema: {error}"))),
            None => {}
        }
        sleep(Duration::from_millis(rng.between(50, 800))).await;
    }
}

/// Keeps looking schemas up on the mirror, and trying to register others there.
pub async fn probe_mirror(mirroring: &Mirroring, rng: SharedRng) {
    let site = &mirroring.mirror;
    poll_until(|| site.image().mirrors().named(NAME).is_some()).await;
    // The final check uses the number 0.
    for number in 1..u64::MAX {
        let node = *rng.pick(site.hosts);
        match register(mirroring, site, node, number).await {
            Some(Ok(_)) if is_promoted(mirroring) => {}
            Some(Ok(id)) => mirroring.check(Err(format!("{node} gave the id {id} to a schema before the promotion"))),
            Some(Err(error)) if error["error_code"] == NOT_PERMITTED => {
                mirroring.schemas.borrow_mut().has_rejection = true;
                mirroring.count("schemas rejected by mirrors", 1);
            }
            Some(Err(error)) => mirroring.check(Err(format!("{node} rejected a schema for a wrong reason: {error}"))),
            None => {}
        }

        // The source may have a schema whose acknowledgement was lost.
        let id = rng.between(1, highest_acknowledged(mirroring) as u64 + 1) as i64;
        look_up_on_mirror(mirroring, node, id).await;
        sleep(Duration::from_millis(rng.between(50, 500))).await;
    }
}

/// Waits until the mirror has served a copied schema. The source must not be lost, and no partition may have stopped.
pub async fn wait_for_copy(mirroring: &Mirroring) {
    mirroring.wait_for("the mirror to serve a schema", || !mirroring.schemas.borrow().copied.is_empty()).await;
}

/// Checks and starts a planned promotion. Unlike the operator's usual command, this one names the revision that was
/// checked. Without that, the registry would skip ids as after a forced promotion, which would hide a reused one.
pub async fn promote_as_checked(mirroring: &Mirroring) {
    let site = &mirroring.mirror;
    let attempts = async {
        loop {
            let revision = site.image().mirrors().named(NAME).expect("the mirror has copied a schema").revision;
            Box::pin(operator::wait_until_promotable(mirroring, &[])).await;

            let mut promotion = operator::build_promotion(&site.image(), false);
            if let Command::PromoteMirror { checked_revision, .. } = &mut promotion {
                *checked_revision = Some(revision);
            }
            Box::pin(site.submit(&promotion)).await;
        }
    };
    // A fault can lose a command or its reply, so only the metadata shows whether it has taken effect.
    run_with_background(vec![attempts.boxed_local()], poll_until(|| is_promoted(mirroring)).boxed_local()).await;
}

/// Runs the final checks. The mirror must be promoted, and the faults must have ended.
pub async fn check_promoted(mirroring: &Mirroring) {
    Box::pin(read_all_copies(mirroring)).await;
    Box::pin(compare_with_source(mirroring)).await;

    mirroring.announce("the promoted mirror to register a schema");
    let site = &mirroring.mirror;
    let result = retry(|| register(mirroring, site, site.hosts[0], 0)).await;
    mirroring.check(result.map(|_| ()).map_err(|error| format!("the promoted mirror rejected a schema: {error}")));

    let is_forced = mirroring.is_forced();
    mirroring.count("mirrored schemas", mirroring.schemas.borrow().copied.len());
    mirroring.count("forced mirror promotions with schemas", usize::from(is_forced));
    mirroring.count("planned mirror promotions with schemas", usize::from(!is_forced));
}

/// Looks up every id that may have been copied. Schemas that were never acknowledged can follow the highest known id.
async fn read_all_copies(mirroring: &Mirroring) {
    mirroring.announce("the promoted mirror to serve its schemas");
    let highest = highest_acknowledged(mirroring);
    for (id, node) in (1_i64..).zip(mirroring.mirror.hosts.iter().copied().cycle()) {
        let is_found = retry(|| look_up_on_mirror(mirroring, node, id)).await;
        let is_required = !mirroring.is_forced() && mirroring.schemas.borrow().acknowledged.contains(&id);
        if is_required && !is_found {
            mirroring.check(Err(format!("after a planned promotion, {node} lacks the acknowledged schema {id}")));
        }
        if id > highest && !is_found {
            return;
        }
    }
}

/// Compares all that the mirror has served with the source. Clients still reach a source that the mirror has lost.
async fn compare_with_source(mirroring: &Mirroring) {
    mirroring.announce("the source to serve its schemas");
    let source = &mirroring.source;
    let copied = mirroring.schemas.borrow().copied.clone();
    for (id, text) in copied {
        let line = format!("GET /schemas/ids/{id}");
        let (_, original) = retry(|| request(mirroring, source, source.hosts[0], &line, "")).await;
        if original["schema"].as_str() != Some(text.as_str()) {
            mirroring.check(Err(format!("the mirror served {text} for the id {id}, but the source has {original}")));
        }
    }
}

/// Returns the id of a new schema, or the body of the rejection. Returns `None` if the registry is unavailable.
async fn register(mirroring: &Mirroring, site: &Site, node: &str, number: u64) -> Option<Result<i64, Value>> {
    let name = format!("{}_{number}", site.name);
    let (line, body) = build_registration(&name);
    let (_, response) = request(mirroring, site, node, &line, &body).await?;
    let Some(id) = response["id"].as_i64() else { return Some(Err(response)) };
    record_name(mirroring, id, &name);
    Some(Ok(id))
}

/// Records what a node serves for `id`, and returns whether it has a schema. Returns `None` if it is unavailable.
async fn look_up_on_mirror(mirroring: &Mirroring, node: &str, id: i64) -> Option<bool> {
    let site = &mirroring.mirror;
    let (status, response) = request(mirroring, site, node, &format!("GET /schemas/ids/{id}"), "").await?;
    let Some(text) = response["schema"].as_str() else {
        if status != 404 {
            mirroring.check(Err(format!("{node} returned {status} {response} for the schema id {id}")));
        }
        return Some(false);
    };

    let schema: Value = serde_json::from_str(text).unwrap_or_default();
    let name = schema["name"].as_str().unwrap_or(text);
    record_name(mirroring, id, name);
    let is_own = name.starts_with(site.name) && is_promoted(mirroring);
    if !is_own {
        mirroring.schemas.borrow_mut().copied.insert((id, text.to_owned()));
    }
    Some(true)
}

/// Checks that an id stands for one schema in both clusters.
fn record_name(mirroring: &Mirroring, id: i64, name: &str) {
    let earlier = mirroring.schemas.borrow_mut().names.insert(id, name.to_owned());
    if let Some(earlier) = earlier.filter(|earlier| earlier.as_str() != name) {
        mirroring.check(Err(format!("the schema id {id} stands for both {earlier} and {name}")));
    }
}

fn highest_acknowledged(mirroring: &Mirroring) -> i64 {
    mirroring.schemas.borrow().acknowledged.last().copied().unwrap_or_default()
}

/// Returns whether the promotion of the whole mirror has begun.
fn is_promoted(mirroring: &Mirroring) -> bool {
    mirroring.mirror.image().mirrors().named(NAME).is_some_and(|mirror| mirror.is_promoted)
}

async fn request(mirroring: &Mirroring, site: &Site, node: &str, line: &str, body: &str) -> Option<(u16, Value)> {
    Box::pin(send_request(&*site.world.network, &mirroring.trace, node, line, body)).await
}

/// Repeats a request until the registry is available.
async fn retry<T, F: Future<Output = Option<T>>>(send: impl Fn() -> F) -> T {
    loop {
        if let Some(response) = send().await {
            return response;
        }
        sleep(RETRY_BACKOFF).await;
    }
}
