//! Creates the gRPC services of the admin port, and routes requests to them.

use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::Response;
use http::HeaderValue;
use tonic::service::Routes;

use super::acls::AclsService;
use super::audit::{AuditScanner, AuditService, MAX_AUDIT_REQUEST_BYTES};
use super::clients::ClientsService;
use super::cluster::ClusterService;
use super::configs::ConfigsService;
use super::debug_files::DebugFilesService;
use super::deleted_topics::DeletedTopicsService;
use super::events::EventsService;
use super::explain::ExplainService;
use super::findings::Surveyor;
use super::groups::GroupsService;
use super::grpc_health;
use super::handle::NodeHandle;
use super::held_lists::HeldLists;
use super::history::queries::HistoryQueries;
use super::history::replay::History;
use super::limits::MAX_ADMIN_LOOKUP_BYTES;
use super::logs::LogsService;
use super::metadata::MetadataService;
use super::mirrors::MirrorsService;
use super::nodes::NodesService;
use super::partitions::PartitionsService;
use super::quorum::QuorumService;
use super::quotas::QuotasService;
use super::records::{RecordsService, offload_produce};
use super::registry_client::RegistryClientFactory;
use super::relay::Relay;
use super::remote::RemoteStorageService;
use super::remote_restore::ClusterRestoreService;
use super::schemas::SchemasService;
use super::security::SecurityService;
use super::strays::StraysService;
use super::topics::TopicsService;
use super::transactions::TransactionsService;
use super::users::UsersService;
use crate::base::World;
use crate::grpc::limits::MAX_ADMIN_PRODUCE_BYTES;
use crate::grpc::{ADMIN_DESCRIPTORS, STALE_HEADER, admin as proto};
use crate::schema::limits::MAX_SCHEMA_BYTES;
use crate::telemetry::{Condition, Health};
use proto::acls_server::AclsServer;
use proto::audit_server::AuditServer;
use proto::clients_server::ClientsServer;
use proto::cluster_restore_server::ClusterRestoreServer;
use proto::cluster_server::ClusterServer;
use proto::configs_server::ConfigsServer;
use proto::debug_files_server::DebugFilesServer;
use proto::deleted_topics_server::DeletedTopicsServer;
use proto::events_server::EventsServer;
use proto::explain_server::ExplainServer;
use proto::groups_server::GroupsServer;
use proto::logs_server::LogsServer;
use proto::metadata_server::MetadataServer;
use proto::mirrors_server::MirrorsServer;
use proto::nodes_server::NodesServer;
use proto::partitions_server::PartitionsServer;
use proto::quorum_server::QuorumServer;
use proto::quotas_server::QuotasServer;
use proto::records_server::RecordsServer;
use proto::remote_storage_server::RemoteStorageServer;
use proto::schemas_server::SchemasServer;
use proto::strays_server::StraysServer;
use proto::topics_server::TopicsServer;
use proto::transactions_server::TransactionsServer;
use proto::users_server::UsersServer;

/// The size of an admin request about groups, transactions or settings. Decoding one can take 25 times as much memory.
const MAX_RELAYED_REQUEST_BYTES: usize = 256 * 1024;

/// Maximum size of a request to the admin API's `Schemas` service, which contains a schema and its references' names.
const MAX_ADMIN_SCHEMA_BYTES: usize = MAX_SCHEMA_BYTES + 128 * 1024;

/// Returns the routes of the admin services, the gRPC health service and reflection.
pub(super) fn routes(
    world: &World,
    node: &NodeHandle,
    security: &SecurityService,
    scanner: &AuditScanner,
    surveyor: &Surveyor,
    debug_files: &DebugFilesService,
    health: Health,
) -> Router {
    // Several services share each of these, and thus its threads and limits. A thread starts with its first request.
    let relay = Arc::new(Relay::new(world, node.clone()));
    let registry = Arc::new(RegistryClientFactory::new(node.clone()));
    let lists = HeldLists::new();
    let history = History::new(world, node.clone());
    let queries = Arc::new(HistoryQueries::new(world, node.clone(), history.clone()));

    let audit = AuditService::new(node.clone(), scanner.clone());
    let configs = ConfigsService { node: node.clone(), relay: Arc::clone(&relay) };
    let deleted_topics = DeletedTopicsService { node: node.clone(), relay: Arc::clone(&relay) };
    let groups = GroupsService { relay: Arc::clone(&relay), lists: lists.clone() };
    let transactions = TransactionsService { relay: Arc::clone(&relay), lists: lists.clone() };
    let records = RecordsService::new(world, node.clone(), Arc::clone(&relay), Arc::clone(&registry));
    let schemas = SchemasService { registry, lists };
    let explain = ExplainService::new(node.clone(), Arc::clone(&relay), history, surveyor.clone());
    let services =
        Routes::new(ClusterServer::new(ClusterService::new(node.clone(), security.clone(), surveyor.clone())))
            .add_service(NodesServer::new(NodesService { node: node.clone(), relay: Arc::clone(&relay) }))
            .add_service(QuorumServer::new(QuorumService { node: node.clone(), surveyor: surveyor.clone() }))
            .add_service(TopicsServer::new(TopicsService { node: node.clone() }))
            .add_service(PartitionsServer::new(PartitionsService { node: node.clone() }))
            .add_service(LogsServer::new(LogsService::new(node.clone(), relay)))
            .add_service(ClientsServer::new(ClientsService::new(node.clone())))
            .add_service(ConfigsServer::new(configs).max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES))
            .add_service(GroupsServer::new(groups).max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES))
            .add_service(TransactionsServer::new(transactions).max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES))
            .add_service(RecordsServer::new(records.clone()).max_decoding_message_size(MAX_ADMIN_PRODUCE_BYTES))
            .add_service(SchemasServer::new(schemas).max_decoding_message_size(MAX_ADMIN_SCHEMA_BYTES))
            .add_service(StraysServer::new(StraysService { node: node.clone() }))
            .add_service(MirrorsServer::new(MirrorsService::new(world, node.clone(), surveyor.clone())))
            .add_service(DeletedTopicsServer::new(deleted_topics))
            .add_service(MetadataServer::new(MetadataService { node: node.clone(), queries: Arc::clone(&queries) }))
            .add_service(EventsServer::new(EventsService { node: node.clone(), queries }))
            .add_service(ExplainServer::new(explain).max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES))
            .add_service(UsersServer::new(UsersService::new(node.clone())))
            .add_service(AclsServer::new(AclsService { node: node.clone(), security: security.clone() }))
            .add_service(QuotasServer::new(QuotasService { node: node.clone() }))
            .add_service(AuditServer::new(audit).max_decoding_message_size(MAX_AUDIT_REQUEST_BYTES))
            .add_service(grpc_health::service(health.clone(), &SERVICES));
    let debug_files = DebugFilesServer::new(debug_files.clone()).max_decoding_message_size(MAX_ADMIN_LOOKUP_BYTES);
    let restore = ClusterRestoreServer::new(ClusterRestoreService::new(node.clone()));
    let restore = restore.max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES);
    let remote = RemoteStorageServer::new(RemoteStorageService::new(node.clone(), surveyor.clone()));
    let remote = remote.max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES);
    let services = services.add_service(debug_files).add_service(restore).add_service(remote);
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(ADMIN_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let message = "the built-in protobuf descriptors should be valid";
    // Older tools support only the `v1alpha` reflection API.
    let v1 = reflection().build_v1().expect(message).max_decoding_message_size(MAX_ADMIN_LOOKUP_BYTES);
    let v1alpha = reflection().build_v1alpha().expect(message).max_decoding_message_size(MAX_ADMIN_LOOKUP_BYTES);
    let services = services.add_service(v1).add_service(v1alpha);
    let mark_stale = move |mut response: Response| {
        if !health.is_met(Condition::QuorumLeader) {
            response.headers_mut().insert(STALE_HEADER, HeaderValue::from_static("true"));
        }
        std::future::ready(response)
    };
    // Unknown paths get an HTTP 404, which gRPC clients also understand.
    let router = services.into_axum_router().layer(from_fn_with_state(records, offload_produce));
    router.layer(map_response(mark_stale)).reset_fallback()
}

/// The services that a health check can name.
const SERVICES: [&str; 25] = [
    proto::cluster_server::SERVICE_NAME,
    proto::cluster_restore_server::SERVICE_NAME,
    proto::nodes_server::SERVICE_NAME,
    proto::quorum_server::SERVICE_NAME,
    proto::topics_server::SERVICE_NAME,
    proto::deleted_topics_server::SERVICE_NAME,
    proto::partitions_server::SERVICE_NAME,
    proto::logs_server::SERVICE_NAME,
    proto::clients_server::SERVICE_NAME,
    proto::configs_server::SERVICE_NAME,
    proto::groups_server::SERVICE_NAME,
    proto::transactions_server::SERVICE_NAME,
    proto::records_server::SERVICE_NAME,
    proto::schemas_server::SERVICE_NAME,
    proto::strays_server::SERVICE_NAME,
    proto::mirrors_server::SERVICE_NAME,
    proto::remote_storage_server::SERVICE_NAME,
    proto::metadata_server::SERVICE_NAME,
    proto::events_server::SERVICE_NAME,
    proto::explain_server::SERVICE_NAME,
    proto::users_server::SERVICE_NAME,
    proto::acls_server::SERVICE_NAME,
    proto::quotas_server::SERVICE_NAME,
    proto::audit_server::SERVICE_NAME,
    proto::debug_files_server::SERVICE_NAME,
];
