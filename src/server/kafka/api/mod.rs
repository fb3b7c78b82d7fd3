//! The Kafka request handlers, one module per API.
//!
//! To add an API:
//! 1. Define its messages in a `.wire` file in `proto/kafka/`. Most APIs already have one.
//! 2. Add a module here with a `handle` function that checks the permission in its `NEEDS`
//!    (`server/kafka/auth.rs`).
//! 3. Add it to the table in `dispatch.rs`, in API key order. Only the APIs in that table are served and advertised.
//!    The table also chooses the thread that handles it (`server/kafka/background.rs`).
//!    If the entries of a list can wait, run them with `base/steps.rs`, and name the list in the table
//!    (`server/kafka/long_lists.rs`).
//!    If it makes an administrative change, describe it for the audit log in `server/kafka/audit/requests.rs`.
//! 4. Test it in `tests/it/kafka_api/`. There, `golden.rs` compares responses with Kafka's in `tests/frames/`, and
//!    `access.rs` needs a recorded or hand-written request to test that access can be denied. Test Kafka's tools in
//!    `tests/it/clients/tools.rs`.
//!
//! If the API changes metadata, follow `update_features.rs`. Its `Command` (`controller/mod.rs`) is validated in
//! `controller/features.rs` and encoded by `proto/controller.proto` and `controller/codec.rs`. Test the command with a
//! script in `tests/scripts/controller/` (the verbs are in `controller/tests/script.rs`) and its encoding in
//! `controller/codec/tests.rs`. `metadata/mod.rs` explains how to add a new metadata record.
//!
//! If the API only queries the active controller, follow `describe_quorum.rs`. `broker/handle.rs` and
//! `broker/controller_client/link.rs` send the `Describe` RPC (`proto/controller.proto`), and
//! `server/peer_services/controller.rs` handles it.

pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod add_raft_voter;
pub mod alter_client_quotas;
pub mod alter_configs;
pub mod alter_partition_reassignments;
pub mod alter_replica_log_dirs;
pub mod alter_share_group_offsets;
pub mod alter_user_scram_credentials;
pub mod api_versions;
pub mod consumer_group_heartbeat;
pub mod create_acls;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_acls;
pub mod delete_groups;
pub mod delete_records;
pub mod delete_share_group_offsets;
pub mod delete_topics;
pub mod describe_acls;
pub mod describe_client_quotas;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_groups;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod describe_quorum;
pub mod describe_share_group_offsets;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod describe_user_scram_credentials;
pub mod elect_leaders;
pub mod end_txn;
pub mod fetch;
pub mod find_coordinator;
pub mod heartbeat;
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
pub mod sasl_authenticate;
pub mod sasl_handshake;
pub mod share_acknowledge;
pub mod share_fetch;
pub mod share_group_heartbeat;
pub mod streams_group_heartbeat;
pub mod sync_group;
pub mod txn_offset_commit;
pub mod unregister_broker;
pub mod update_features;
pub mod write_txn_markers;

// Each of these APIs is implemented in the file of a similar, older API.
pub mod consumer_group_describe {
    pub(crate) use super::describe_groups::{NEEDS, handle_consumer as handle};
}
pub mod share_group_describe {
    pub(crate) use super::describe_groups::{NEEDS, handle_share as handle};
}
pub mod streams_group_describe {
    pub(crate) use super::describe_groups::{NEEDS, handle_streams as handle};
}
pub mod incremental_alter_configs {
    pub(crate) use super::alter_configs::{NEEDS, handle_incremental as handle};
}
