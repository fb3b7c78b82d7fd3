//! The handlers: one file per API.
//!
//! To add an API:
//! - its messages as a `.wire` file in `proto/kafka/` (most are there);
//! - a module here with a function `answer`, which judges by what it declares in `NEEDS` (`server/kafka/access.rs`);
//! - a line in `dispatch.rs`, in the order of the APIs' keys: only what stands there is served and advertised.
//!
//! If it changes metadata, the active controller decides. `update_features.rs` is the model: its command stands in
//! `Command` (`controller/mod.rs`), is judged in `controller/features.rs`, and travels by `proto/controller.proto` and
//! `controller/codec.rs`. If it stores something of a new kind, `metadata/mod.rs` says how to add a fact. If it only
//! asks the active controller something, `describe_quorum.rs` is the model: the question is in `broker/handle.rs` and
//! `broker/link.rs`, its rpc `Describe` in `proto/controller.proto`, the answer in `server/grpc/controller.rs`.
//!
//! Its tests go into `tests/it/kafka_api/`: `golden.rs` compares with what Kafka has answered, where `tests/frames/`
//! has that; `access.rs` there fails until the API has refused a request, a recorded one or one that is added there.
//! A command of the controller is tested by a script in `tests/scripts/controller/`, whose verbs are in
//! `controller/tests/script.rs`, and its encoding in `controller/codec/tests.rs`. What Kafka's own tools do with the
//! API goes into `tests/it/clients/tools.rs`.

pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod add_raft_voter;
pub mod alter_configs;
pub mod alter_partition_reassignments;
pub mod api_versions;
pub mod consumer_group_describe;
pub mod consumer_group_heartbeat;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_groups;
pub mod delete_records;
pub mod delete_topics;
pub mod describe_acls;
pub mod describe_client_quotas;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_groups;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod describe_quorum;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod describe_user_scram_credentials;
pub mod elect_leaders;
pub mod end_txn;
pub mod fetch;
pub mod find_coordinator;
pub mod heartbeat;
pub mod incremental_alter_configs;
pub mod init_producer_id;
pub mod join_group;
pub mod leave_group;
pub mod list_config_resources;
pub mod list_groups;
pub mod list_offsets;
pub mod list_partition_reassignments;
pub mod list_transactions;
pub mod metadata;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod offset_for_leader_epoch;
pub mod produce;
pub mod remove_raft_voter;
pub mod sync_group;
pub mod txn_offset_commit;
pub mod unregister_broker;
pub mod update_features;
pub mod write_txn_markers;

#[cfg(test)]
pub mod fixtures;
