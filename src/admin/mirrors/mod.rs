//! The `Mirrors` service, which manages the mirrors. `server/mirror/` does the copying, and has the rules M1 to M9.
//!
//! - `source.rs` validates a mirror's settings, and surveys its source.
//! - `promotion.rs` checks that a planned promotion loses nothing.
//! - `admin/mirror_status/` builds the responses of `List` and `Describe`.
//!
//! Requests name a mirror, and commands carry its id. A retry therefore cannot affect a later mirror of that name.

mod promotion;
mod source;

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::findings::Surveyor;
use super::handle::NodeHandle;
use super::mirror_status::{self, Observations, list_topics, observe, to_settings};
use super::topics::origin;
use crate::base::World;
use crate::base::ids::TopicId;
use crate::base::quote::excerpt;
use crate::controller::Command;
use crate::grpc::admin::mirrors_server::Mirrors;
use crate::grpc::admin::{
    AlterMirrorRequest, ChangedMirror, CreateMirrorRequest, DeleteMirrorRequest, DemoteTopicsRequest,
    DescribeMirrorRequest, ListMirrorsRequest, MirrorList, MirrorSettings, MirrorStatus, MirrorSurvey,
    PromoteMirrorRequest, SelectMirror,
};
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::acls::Operation;
use crate::metadata::mirrors::{Mirror, MirrorPhase};
use crate::metadata::topics::check_name;
use crate::server::http_auth::{Caller, Limiter};

/// Requests for a status that an admin port serves concurrently. Each holds a connection to every leader.
const MAX_STATUS_READERS: usize = 32;

pub(super) struct MirrorsService {
    /// The world that opened the port. Unlike that of the joined node, its network can reach another cluster.
    world: World,
    node: NodeHandle,
    surveyor: Surveyor,
    readers: Limiter,
}

impl Mirrors for MirrorsService {
    async fn list(&self, request: Request<ListMirrorsRequest>) -> Result<Response<MirrorList>, Status> {
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        let mut mirrors: Vec<Mirror> = image.mirrors().iter().cloned().collect();
        mirrors.sort_by(|one, other| one.name.cmp(&other.name));
        let options = DescribeMirrorRequest { only_metadata: request.get_ref().only_metadata, ..Default::default() };
        let mut mirrors = Box::pin(self.describe_mirrors(caller, &image, mirrors, options)).await?;
        mirrors.iter_mut().for_each(remove_lists);
        let cluster_id = image.cluster().id.unwrap_or_default().to_string();
        Ok(Response::new(MirrorList { cluster_id, mirrors }))
    }

    async fn describe(&self, request: Request<DescribeMirrorRequest>) -> Result<Response<MirrorStatus>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let image = self.node.image()?;
        let mirror = find_mirror(&image, &request.name)?;
        let mut statuses = Box::pin(self.describe_mirrors(caller, &image, vec![mirror], request)).await?;
        Ok(Response::new(statuses.pop().unwrap_or_default()))
    }

    async fn create(&self, request: Request<CreateMirrorRequest>) -> Result<Response<MirrorSurvey>, Status> {
        let origin = origin(&request, "Mirrors/Create");
        let CreateMirrorRequest { name, settings, login, is_paused, source_cluster_id, validate_only } =
            request.into_inner();
        let invalid_name = "a mirror's name has 1 to 249 ASCII letters, digits, dots, underscores and hyphens";
        check_name(&name).map_err(|_| Status::invalid_argument(invalid_name))?;
        let spec = source::new_spec(settings.unwrap_or_default(), login)?;
        let image = self.node.current_image().await?;
        if image.mirrors().named(&name).is_some() {
            let message = format!("mirror {name} already exists");
            return Err(Status::already_exists(join_hints(message, ["change it with `dohle mirror alter`"])));
        }

        let node = self.node.state()?;
        source::check_patterns(node, &spec).await?;
        let survey = Box::pin(source::survey(node, &self.world, image, &spec, source_cluster_id)).await?;
        let cluster = Box::pin(self.surveyor.gather()).await?;
        let mut survey = source::add_capacity(survey, self.node.broker()?, &cluster);
        if spec.copies_acls && !self.node.security()?.authorizer.is_enforced() {
            survey.not_copied.insert(0, source::describe_unenforced_acls());
        }

        let source_cluster = survey.source_cluster_id.clone();
        let command = Command::CreateMirror { name: name.clone(), source_cluster, spec, is_paused };
        self.node.submit_or_validate(command, &origin, validate_only).await?;
        Ok(Response::new(MirrorSurvey { name, ..survey }))
    }

    async fn alter(&self, request: Request<AlterMirrorRequest>) -> Result<Response<MirrorSettings>, Status> {
        let origin = origin(&request, "Mirrors/Alter");
        let AlterMirrorRequest { name, settings, login, validate_only } = request.into_inner();
        let (image, mirror) = self.find_current(&name).await?;
        let spec = source::alter_spec(mirror.spec.clone(), settings.unwrap_or_default(), login)?;

        // Other changes must work while the source is down.
        let node = self.node.state()?;
        source::check_patterns(node, &spec).await?;
        if spec.bootstrap != mirror.spec.bootstrap || spec.client != mirror.spec.client {
            Box::pin(source::survey(node, &self.world, image, &spec, Some(mirror.source_cluster.clone()))).await?;
        }

        let settings = to_settings(&spec);
        let command = Command::AlterMirror { mirror: mirror.id, spec, revision: mirror.revision };
        self.node.submit_or_validate(command, &origin, validate_only).await?;
        Ok(Response::new(settings))
    }

    async fn pause(&self, request: Request<SelectMirror>) -> Result<Response<ChangedMirror>, Status> {
        let origin = origin(&request, "Mirrors/Pause");
        let SelectMirror { name, validate_only } = request.into_inner();
        let (_, mirror) = self.find_current(&name).await?;
        self.node.submit_or_validate(Command::PauseMirror { mirror: mirror.id }, &origin, validate_only).await?;
        Ok(Response::new(ChangedMirror { name, ..ChangedMirror::default() }))
    }

    async fn resume(&self, request: Request<SelectMirror>) -> Result<Response<ChangedMirror>, Status> {
        let origin = origin(&request, "Mirrors/Resume");
        let SelectMirror { name, validate_only } = request.into_inner();
        let (_, mirror) = self.find_current(&name).await?;
        self.node.submit_or_validate(Command::ResumeMirror { mirror: mirror.id }, &origin, validate_only).await?;
        Ok(Response::new(ChangedMirror { name, ..ChangedMirror::default() }))
    }

    async fn delete(&self, request: Request<DeleteMirrorRequest>) -> Result<Response<ChangedMirror>, Status> {
        let origin = origin(&request, "Mirrors/Delete");
        let DeleteMirrorRequest { name, delete_topics, validate_only } = request.into_inner();
        let (image, mirror) = self.find_current(&name).await?;
        let (_, topics) = select_topics(&image, &mirror, |phase| phase != MirrorPhase::Promoted);
        let command = Command::DeleteMirror { mirror: mirror.id, delete_topics };
        self.node.submit_or_validate(command, &origin, validate_only).await?;
        Ok(Response::new(ChangedMirror { name, topics, warnings: Vec::new() }))
    }

    async fn promote(&self, request: Request<PromoteMirrorRequest>) -> Result<Response<ChangedMirror>, Status> {
        let origin = origin(&request, "Mirrors/Promote");
        let request = request.into_inner();
        let (image, mirror) = self.find_current(&request.name).await?;
        let promotion = Box::pin(promotion::prepare(&self.node, image, mirror, &request)).await?;
        if let Some(command) = promotion.command {
            self.node.submit_or_validate(command, &origin, request.validate_only).await?;
        }
        Ok(Response::new(ChangedMirror { name: request.name, topics: promotion.topics, warnings: promotion.warnings }))
    }

    async fn demote(&self, request: Request<DemoteTopicsRequest>) -> Result<Response<ChangedMirror>, Status> {
        let origin = origin(&request, "Mirrors/Demote");
        let DemoteTopicsRequest { name, topics: pairs, validate_only } = request.into_inner();
        let (image, mirror) = self.find_current(&name).await?;
        let mut ids = Vec::new();
        let mut topics = Vec::new();
        for pair in &pairs {
            let id = parse_topic_id(&pair.topic_id)?;
            let topic = image.topics().get(id).ok_or_else(|| Status::not_found(format!("no topic has the id {id}")))?;
            ids.push((id, parse_topic_id(&pair.source_topic_id)?));
            topics.push(topic.name.to_string());
        }
        let command = Command::DemoteTopics { mirror: mirror.id, topics: ids };
        self.node.submit_or_validate(command, &origin, validate_only).await?;
        Ok(Response::new(ChangedMirror { name, topics, warnings: Vec::new() }))
    }

    async fn follow(&self, request: Request<SelectMirror>) -> Result<Response<ChangedMirror>, Status> {
        let origin = origin(&request, "Mirrors/Follow");
        let SelectMirror { name, validate_only } = request.into_inner();
        let (image, mirror) = self.find_current(&name).await?;
        let (ids, topics) = select_topics(&image, &mirror, |phase| phase == MirrorPhase::Demoting);
        if !ids.is_empty() {
            let command = Command::FollowSource { mirror: mirror.id, topics: ids };
            self.node.submit_or_validate(command, &origin, validate_only).await?;
        }
        Ok(Response::new(ChangedMirror { name, topics, warnings: Vec::new() }))
    }
}

impl MirrorsService {
    pub fn new(world: &World, node: NodeHandle, surveyor: Surveyor) -> Self {
        let readers = Limiter::new("requests_about_mirrors", MAX_STATUS_READERS);
        Self { world: world.clone(), node, surveyor, readers }
    }

    /// Finds a mirror in the current metadata. With stale metadata, a change could undo an earlier one.
    async fn find_current(&self, name: &str) -> Result<(Arc<Image>, Mirror), Status> {
        let image = self.node.current_image().await?;
        let mirror = find_mirror(&image, name)?;
        Ok((image, mirror))
    }

    async fn describe_mirrors(
        &self,
        caller: Caller,
        image: &Arc<Image>,
        mirrors: Vec<Mirror>,
        options: DescribeMirrorRequest,
    ) -> Result<Vec<MirrorStatus>, Status> {
        let _permit = self.readers.try_acquire(&caller.principal)?;
        let observations = if options.only_metadata {
            Observations::new()
        } else {
            observe(self.node.state()?, Arc::clone(image), mirrors.clone()).await
        };
        let describe = move |image: &Image| {
            let mut statuses = Vec::new();
            for mirror in &mirrors {
                let observation = observations.get(&mirror.id);
                let mut status = mirror_status::describe(image, mirror, observation, options.include_partitions);
                mirror_status::restrict(&mut status, &|kind, name| caller.may(image, Operation::Describe, kind, name));
                statuses.push(status);
            }
            statuses
        };
        self.node.read_on_worker(image, describe).await
    }
}

fn remove_lists(status: &mut MirrorStatus) {
    status.topics.clear();
    status.stopped.clear();
    status.skipped.clear();
    status.not_copied.clear();
    status.skipped_groups.clear();
    status.late_writes.clear();
}

fn find_mirror(image: &Image, name: &str) -> Result<Mirror, Status> {
    let missing = || Status::not_found(format!("mirror {} does not exist", excerpt(name)));
    image.mirrors().named(name).cloned().ok_or_else(missing)
}

/// Returns the ids and the names of a mirror's topics in the selected phases.
fn select_topics(image: &Image, mirror: &Mirror, is_selected: fn(MirrorPhase) -> bool) -> (Vec<TopicId>, Vec<String>) {
    let selected = list_topics(image, mirror).into_iter().filter(|(_, link)| is_selected(link.phase));
    selected.map(|(topic, _)| (topic.id, topic.name.to_string())).unzip()
}

fn parse_topic_id(text: &str) -> Result<TopicId, Status> {
    text.parse().map_err(|_| Status::invalid_argument(format!("{} is not a topic id", excerpt(text))))
}
