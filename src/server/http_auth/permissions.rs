//! Lists the permission that each HTTP path and gRPC method of the admin port needs when authentication is on. A path
//! that is not listed is rejected.
//!
//! `Describe` on the cluster reveals the names of all topics and groups. It does so in Kafka too, through
//! DescribeLogDirs and ListGroups.

use Access::{Cluster, Metrics, Open, PerResource, SuperUser};

use crate::metadata::acls::Operation::{self, Alter, AlterConfigs, Describe, DescribeConfigs};

/// The credentials or permission that a caller needs for an HTTP path or gRPC method of the admin port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Access {
    /// Needs no credentials. The response must not reveal anything about topics, groups or users.
    Open,
    /// Needs any valid credentials. The handler checks the ACLs of each resource, and hides the resources that the
    /// caller may not access.
    PerResource,
    /// Needs permission for this operation on the cluster resource.
    Cluster(Operation),
    /// Needs `Describe` on the cluster, but only at the security stages at which a Kafka client would (`stages.rs`).
    Metrics,
    SuperUser,
}

/// The required permission for each request path, which is listed without its leading slash. For gRPC, a path is the
/// service and the method.
const PERMISSIONS: &[(&str, Access)] = &[
    ("livez", Open),
    ("readyz", Open),
    ("grpc.health.v1.Health/Check", Open),
    ("grpc.health.v1.Health/Watch", Open),
    ("metrics", Metrics),
    ("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", PerResource),
    ("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", PerResource),
    ("dohle.admin.v1.Cluster/Status", Cluster(Describe)),
    ("dohle.admin.v1.Cluster/DescribeCapabilities", PerResource),
    ("dohle.admin.v1.Cluster/DescribeTraffic", Cluster(Describe)),
    ("dohle.admin.v1.Cluster/DescribeUpgrade", Cluster(Describe)),
    ("dohle.admin.v1.Cluster/FinalizeUpgrade", Cluster(Alter)),
    ("dohle.admin.v1.Cluster/DescribeSecurity", Cluster(Describe)),
    ("dohle.admin.v1.Cluster/Secure", Cluster(Alter)),
    // A restore writes any topic, group offset and ACL, and makes the node read a URL with its own credentials.
    ("dohle.admin.v1.ClusterRestore/Run", SuperUser),
    // Without `Describe` on the cluster, the list has only what Kafka's Metadata API tells every client.
    ("dohle.admin.v1.Nodes/List", PerResource),
    ("dohle.admin.v1.Nodes/Describe", Cluster(Describe)),
    ("dohle.admin.v1.Nodes/Remove", Cluster(Alter)),
    ("dohle.admin.v1.Nodes/Readmit", Cluster(Alter)),
    ("dohle.admin.v1.Nodes/Drain", Cluster(Alter)),
    ("dohle.admin.v1.Nodes/CanStop", Cluster(Describe)),
    ("dohle.admin.v1.Nodes/DescribeDisks", Cluster(Describe)),
    ("dohle.admin.v1.Nodes/DescribeDiskContents", Cluster(Describe)),
    ("dohle.admin.v1.Nodes/MoveReplica", Cluster(Alter)),
    ("dohle.admin.v1.Quorum/Status", Cluster(Describe)),
    ("dohle.admin.v1.Quorum/Change", Cluster(Alter)),
    ("dohle.admin.v1.Topics/List", PerResource),
    ("dohle.admin.v1.Topics/Describe", PerResource),
    ("dohle.admin.v1.Topics/Create", PerResource),
    ("dohle.admin.v1.Topics/Delete", PerResource),
    ("dohle.admin.v1.Topics/AddPartitions", PerResource),
    ("dohle.admin.v1.DeletedTopics/List", PerResource),
    ("dohle.admin.v1.DeletedTopics/Restore", PerResource),
    ("dohle.admin.v1.DeletedTopics/Purge", PerResource),
    ("dohle.admin.v1.Logs/Describe", PerResource),
    ("dohle.admin.v1.Logs/Trim", PerResource),
    // Without `Describe` on the cluster, a caller sees only its own clients.
    ("dohle.admin.v1.Clients/Measure", PerResource),
    ("dohle.admin.v1.Configs/Describe", PerResource),
    ("dohle.admin.v1.Configs/Alter", PerResource),
    ("dohle.admin.v1.Configs/SetLogLevel", Cluster(AlterConfigs)),
    ("dohle.admin.v1.Partitions/List", PerResource),
    ("dohle.admin.v1.Partitions/Plan", Cluster(Describe)),
    ("dohle.admin.v1.Partitions/PlanReplication", Cluster(Describe)),
    ("dohle.admin.v1.Partitions/Reassign", Cluster(Alter)),
    ("dohle.admin.v1.Partitions/Elect", Cluster(Alter)),
    ("dohle.admin.v1.Groups/List", PerResource),
    ("dohle.admin.v1.Groups/Describe", PerResource),
    ("dohle.admin.v1.Groups/Reset", PerResource),
    ("dohle.admin.v1.Groups/Delete", PerResource),
    ("dohle.admin.v1.Transactions/List", PerResource),
    ("dohle.admin.v1.Transactions/Describe", PerResource),
    ("dohle.admin.v1.Transactions/Abort", PerResource),
    ("dohle.admin.v1.Records/Produce", PerResource),
    ("dohle.admin.v1.Records/Consume", PerResource),
    ("dohle.admin.v1.Records/Commit", PerResource),
    ("dohle.admin.v1.Schemas/List", PerResource),
    ("dohle.admin.v1.Schemas/ListVersions", PerResource),
    ("dohle.admin.v1.Schemas/Describe", PerResource),
    ("dohle.admin.v1.Schemas/Register", PerResource),
    ("dohle.admin.v1.Schemas/Check", PerResource),
    ("dohle.admin.v1.Schemas/Delete", PerResource),
    ("dohle.admin.v1.Schemas/DescribeCompatibility", PerResource),
    ("dohle.admin.v1.Schemas/AlterCompatibility", PerResource),
    ("dohle.admin.v1.Strays/List", Cluster(Describe)),
    ("dohle.admin.v1.Strays/Adopt", Cluster(Alter)),
    ("dohle.admin.v1.Strays/Purge", Cluster(Alter)),
    ("dohle.admin.v1.Mirrors/List", Cluster(Describe)),
    ("dohle.admin.v1.Mirrors/Describe", Cluster(Describe)),
    // A mirror writes any topic, group offset and ACL, and makes the nodes connect to an address that the caller chose.
    ("dohle.admin.v1.Mirrors/Create", SuperUser),
    ("dohle.admin.v1.Mirrors/Alter", SuperUser),
    ("dohle.admin.v1.Mirrors/Pause", SuperUser),
    ("dohle.admin.v1.Mirrors/Resume", SuperUser),
    ("dohle.admin.v1.Mirrors/Delete", SuperUser),
    ("dohle.admin.v1.Mirrors/Promote", SuperUser),
    ("dohle.admin.v1.Mirrors/Demote", SuperUser),
    ("dohle.admin.v1.Mirrors/Follow", SuperUser),
    ("dohle.admin.v1.RemoteStorage/Status", Cluster(Describe)),
    // A check changes nothing, but can make the node download the whole store, which monitoring has no need to do.
    ("dohle.admin.v1.RemoteStorage/Check", Cluster(Alter)),
    ("dohle.admin.v1.RemoteStorage/Claim", Cluster(Alter)),
    // A backup contains every user's credentials.
    ("dohle.admin.v1.Metadata/Backup", SuperUser),
    ("dohle.admin.v1.Metadata/Log", PerResource),
    ("dohle.admin.v1.Metadata/Diff", PerResource),
    ("dohle.admin.v1.Metadata/At", PerResource),
    ("dohle.admin.v1.Events/Watch", Cluster(Describe)),
    // The log names every user and resource, so the `Describe` that monitoring has is too little. With `Alter`, a
    // caller could already grant itself access to all of them.
    ("dohle.admin.v1.Audit/List", Cluster(Alter)),
    // A node's log names any resource, whatever the ACLs hide. `Alter` would not do, because a request with that
    // permission is checked against the active controller, and a bundle is most needed when there is none.
    ("dohle.admin.v1.DebugFiles/Read", SuperUser),
    ("dohle.admin.v1.Explain/Group", PerResource),
    ("dohle.admin.v1.Explain/Cluster", Cluster(Describe)),
    ("dohle.admin.v1.Explain/Node", Cluster(Describe)),
    ("dohle.admin.v1.Explain/Topic", PerResource),
    ("dohle.admin.v1.Explain/Partition", PerResource),
    ("dohle.admin.v1.Explain/Setting", PerResource),
    ("dohle.admin.v1.Users/List", Cluster(Describe)),
    ("dohle.admin.v1.Users/Create", Cluster(Alter)),
    ("dohle.admin.v1.Users/SetPassword", Cluster(Alter)),
    ("dohle.admin.v1.Users/Delete", Cluster(Alter)),
    ("dohle.admin.v1.Acls/List", Cluster(Describe)),
    ("dohle.admin.v1.Acls/Create", Cluster(Alter)),
    ("dohle.admin.v1.Acls/Delete", Cluster(Alter)),
    ("dohle.admin.v1.Acls/Check", Cluster(Describe)),
    ("dohle.admin.v1.Acls/Missing", Cluster(Describe)),
    ("dohle.admin.v1.Quotas/List", Cluster(DescribeConfigs)),
    ("dohle.admin.v1.Quotas/Alter", Cluster(AlterConfigs)),
];

/// Returns the permission that a request for `path` needs, or `None` if `PERMISSIONS` does not list the path.
pub(super) fn required(path: &str) -> Option<Access> {
    let path = path.strip_prefix('/')?;
    PERMISSIONS.iter().find(|(listed, _)| *listed == path).map(|(_, access)| *access)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;

    use super::*;
    use crate::grpc::ADMIN_DESCRIPTORS;
    use crate::server::http_auth::audit;

    /// The parts of protobuf's `FileDescriptorSet` that name methods.
    #[derive(Message)]
    struct Descriptors {
        #[prost(message, repeated, tag = "1")]
        files: Vec<File>,
    }

    #[derive(Message)]
    struct File {
        #[prost(string, tag = "2")]
        package: String,
        #[prost(message, repeated, tag = "6")]
        services: Vec<Service>,
    }

    #[derive(Message)]
    struct Service {
        #[prost(string, tag = "1")]
        name: String,
        #[prost(message, repeated, tag = "2")]
        methods: Vec<Method>,
    }

    #[derive(Message)]
    struct Method {
        #[prost(string, tag = "1")]
        name: String,
    }

    #[test]
    fn table_lists_every_method_exactly_once() {
        let mut expected = BTreeSet::from(["livez", "readyz", "metrics"].map(str::to_owned));
        for descriptors in [
            ADMIN_DESCRIPTORS,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ] {
            for File { package, services } in Descriptors::decode(descriptors).unwrap().files {
                for Service { name, methods } in services {
                    expected.extend(methods.iter().map(|method| format!("{package}.{name}/{}", method.name)));
                }
            }
        }
        let listed: BTreeSet<String> = PERMISSIONS.iter().map(|(path, _)| (*path).to_owned()).collect();
        let differences: Vec<_> = listed.symmetric_difference(&expected).collect();
        assert!(differences.is_empty(), "these paths are missing from the table, or do not exist: {differences:?}");
        assert_eq!(listed.len(), PERMISSIONS.len(), "no path should be listed twice");
    }

    #[test]
    fn the_audit_log_describes_every_method_or_knows_that_it_needs_no_record() {
        for method in PERMISSIONS.iter().filter_map(|(path, _)| path.strip_prefix("dohle.admin.v1.")) {
            assert_ne!(audit::is_described(method), audit::is_unrecorded(method), "classify {method} in audit.rs");
        }
    }

    #[test]
    fn only_health_probes_are_open() {
        let open: Vec<_> = PERMISSIONS.iter().filter(|(_, access)| *access == Open).map(|(path, _)| *path).collect();
        assert_eq!(open, ["livez", "readyz", "grpc.health.v1.Health/Check", "grpc.health.v1.Health/Watch"]);
        for path in ["/readyz/", "/readyz/../metrics", "//readyz", "/%72eadyz", "readyz", "/"] {
            assert_eq!(required(path), None, "{path} should not be listed");
        }
    }
}
