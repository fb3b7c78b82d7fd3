//! Classifies the methods of the admin API, such as `Topics/List`, for the audit log and the command line.
//!
//! A method that this file does not know counts as a change.

/// Returns the admin method that a request path names, or `None` if the path belongs to another API.
pub(crate) fn admin_method(path: &str) -> Option<&str> {
    path.strip_prefix("/dohle.admin.v1.")
}

/// Returns whether a method only describes the cluster or its resources.
pub(crate) fn only_describes(method: &str) -> bool {
    let (service, name) = method.split_once('/').unwrap_or_default();
    service == "Explain"
        || name.starts_with("List")
        || name.starts_with("Describe")
        || name == "PlanReplication"
        || ["Status", "CanStop", "Measure", "Plan", "Check", "Missing", "Watch", "Log", "Diff", "At"].contains(&name)
}

/// Returns whether a method changes nothing, but returns records, a backup or a node's files.
pub(crate) fn reads_data(method: &str) -> bool {
    matches!(method, "Records/Consume" | "Metadata/Backup" | "DebugFiles/Read")
}

/// Returns whether a request for `path` can change something. The path does not show whether it is a dry run.
pub(crate) fn may_change(path: &str) -> bool {
    admin_method(path).is_some_and(|method| !only_describes(method) && !reads_data(method))
}
