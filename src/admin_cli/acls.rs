//! `dohle acl grant|deny|revoke|list|check|missing`.
//!
//! `missing` prints commands that contain names chosen by clients. A hostile client must not be able to run code in
//! the operator's shell, or to obtain more than the access that it attempted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clap::{ArgGroup, Args, Subcommand};

use super::dry_run::DryRun;
use super::listing::print_stream;
use super::target::AdminClient;
use super::users::parse_user_name;
use super::{join_ids, render};
use crate::base::quote::excerpt;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::acls_client::AclsClient;
use crate::grpc::admin::users_client::UsersClient;
use crate::grpc::admin::{
    Access, AccessDecision, Acl, AclList, ListAclsRequest, ListUsersRequest, MissingAcls, MissingAclsRequest,
};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::metadata::acls::{CLUSTER_NAME, WILDCARD, WILDCARD_PRINCIPAL};
use crate::metadata::topics::check_name;
use crate::security::Principal;
use crate::security::authorizer::Decision;

const NOT_ENFORCED: &str = "note: this node does not enforce ACLs at present";

const OPERATIONS: [&str; 11] = [
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "describe-configs",
    "alter-configs",
    "idempotent-write",
    "cluster-action",
    "all",
];

#[derive(Subcommand)]
pub(crate) enum AclCommand {
    /// Allow a user to perform operations on resources
    #[command(after_help = "Examples:
  dohle acl grant alice --producer --topic orders
  dohle acl grant bob --consumer --topic orders --group billing
  dohle acl grant carol --operation read,write --topic test- --prefix
  dohle acl grant '*' --operation describe --topic '*'  # Let every user see every topic")]
    Grant(RuleArgs),
    /// Forbid operations on resources, even if another ACL allows them
    #[command(after_help = "Examples:\n  dohle acl deny carol --operation all --topic test-payroll")]
    Deny(RuleArgs),
    /// Delete the ACLs that `grant` creates for the same arguments
    #[command(after_help = "Examples:
  dohle acl revoke alice --producer --topic orders
  dohle acl revoke carol --deny --operation all --topic test-payroll")]
    Revoke {
        #[command(flatten)]
        rules: RuleArgs,
        /// Delete the ACLs that `deny` creates instead
        #[arg(long)]
        deny: bool,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// List ACLs
    #[command(after_help = "Examples:\n  dohle acl list\n  dohle acl list alice")]
    List {
        /// List only the ACLs that name this user
        #[arg(value_parser = parse_principal)]
        user: Option<String>,
    },
    /// Explain whether a user may do something and which rule decides; exit with status 1 if not
    #[command(after_help = "Examples:\n  dohle acl check alice --operation write --topic orders")]
    Check(CheckArgs),
    /// Print the commands that would allow what clients have attempted without an ACL
    #[command(after_help = "\
Review the commands before you run them, because they also cover attempts that should fail.

Examples:
  dohle acl missing
  dohle acl missing -o json  # Include the clients' addresses")]
    Missing,
}

#[derive(Args)]
#[command(group = ArgGroup::new("resource").required(true).multiple(true))]
pub(crate) struct ResourceArgs {
    /// Select a topic
    #[arg(long, group = "resource", value_name = "NAME")]
    topic: Vec<String>,
    /// Select a consumer group
    #[arg(long, group = "resource", value_name = "ID")]
    group: Vec<String>,
    /// Select a transactional id
    #[arg(long, group = "resource", value_name = "ID")]
    transactional_id: Vec<String>,
    /// Select the cluster
    #[arg(long, group = "resource")]
    cluster: bool,
}

impl ResourceArgs {
    /// Returns the type and the name of each resource.
    fn list(&self) -> Vec<(&'static str, &str)> {
        let named = [("topic", &self.topic), ("group", &self.group), ("transactional-id", &self.transactional_id)];
        let named = named.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.as_str())));
        named.chain(self.cluster.then_some(("cluster", CLUSTER_NAME))).collect()
    }
}

#[derive(Args)]
#[command(group = ArgGroup::new("operations").required(true).multiple(true))]
pub(crate) struct RuleArgs {
    /// User name, or '*' for all users
    #[arg(value_parser = parse_principal)]
    user: String,
    /// Select these operations on each resource
    #[arg(long, group = "operations", value_delimiter = ',', value_parser = OPERATIONS)]
    operation: Vec<String>,
    /// Select write, describe and create on the topics, and write and describe on the transactional ids
    #[arg(long, group = "operations", requires = "topic", conflicts_with = "operation")]
    producer: bool,
    /// Select read and describe on the topics, and read on the groups
    #[arg(long, group = "operations", requires_all = ["topic", "group"], conflicts_with = "operation")]
    consumer: bool,
    #[command(flatten)]
    resources: ResourceArgs,
    /// Treat the resource names as prefixes
    #[arg(long, conflicts_with = "cluster")]
    prefix: bool,
    /// Apply only to clients at this address [default: all addresses]
    #[arg(long, value_name = "IP")]
    host: Option<IpAddr>,
    #[command(flatten)]
    dry_run: DryRun,
}

/// Returns the operations that a producer needs on a type of resource, and those that a consumer needs.
pub(super) fn shortcut_operations(resource_type: &str) -> (&'static [&'static str], &'static [&'static str]) {
    match resource_type {
        "topic" => (&["write", "describe", "create"], &["read", "describe"]),
        "transactional-id" => (&["write", "describe"], &[]),
        "group" => (&[], &["read"]),
        _ => (&[], &[]),
    }
}

/// Explains why an ACL's name is probably a mistake, if it is. `prefix_syntax` is how the user declares a prefix.
pub(super) fn explain_suspect_name(
    resource_type: &str,
    name: &str,
    is_prefix: bool,
    prefix_syntax: &str,
) -> Option<String> {
    // A topic cannot be named `.` or `..`, but its name can start that way. A prefix is never a wildcard.
    let is_special = if is_prefix { matches!(name, "." | "..") } else { name == WILDCARD };
    if is_special {
        return None;
    }
    let problem = if resource_type == "topic" && check_name(name).is_err() {
        let verb = if is_prefix { "start with" } else { "be" };
        format!("no topic's name can {verb} `{}`", excerpt(name))
    } else if name.contains(WILDCARD) {
        format!("the `*` in the {resource_type} `{}` is not a wildcard", excerpt(name))
    } else {
        return None;
    };
    Some(format!("{problem}; to match the start of a name, use {prefix_syntax} and no `*`"))
}

impl RuleArgs {
    /// Lists the probable mistakes. An impossible topic is not an error, because `dohle acl missing` prints commands
    /// for whatever names clients have used.
    fn list_warnings(&self) -> Vec<String> {
        let resources = self.resources.list().into_iter();
        resources.filter_map(|(kind, name)| explain_suspect_name(kind, name, self.prefix, "--prefix")).collect()
    }

    fn operations_on(&self, resource_type: &str) -> BTreeSet<&str> {
        let (producer, consumer) = shortcut_operations(resource_type);
        let shortcuts = producer.iter().filter(|_| self.producer).chain(consumer.iter().filter(|_| self.consumer));
        shortcuts.copied().chain(self.operation.iter().map(String::as_str)).collect()
    }

    fn to_request(&self, effect: &str) -> Result<AclList, CliError> {
        let mut acls = Vec::new();
        for (resource_type, name) in self.resources.list() {
            let operations = self.operations_on(resource_type);
            if operations.is_empty() {
                let message = format!("no operation applies to --{resource_type}");
                return Err(CliError::usage(message).with_hint("select one with --operation"));
            }
            acls.extend(operations.into_iter().map(|operation| Acl {
                resource_type: resource_type.to_owned(),
                pattern_type: if self.prefix { "prefixed" } else { "literal" }.to_owned(),
                name: name.to_owned(),
                principal: self.user.clone(),
                host: self.host.map_or_else(|| WILDCARD.to_owned(), |host| host.to_string()),
                operation: operation.to_owned(),
                effect: effect.to_owned(),
            }));
        }
        Ok(AclList { acls, validate_only: self.dry_run.is_set() })
    }
}

#[derive(Args)]
pub(crate) struct CheckArgs {
    /// User name
    #[arg(value_parser = parse_principal)]
    user: String,
    /// Operation that the user attempts
    #[arg(long, value_parser = OPERATIONS)]
    operation: String,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Address of the client; by default, only the ACLs for all addresses apply
    #[arg(long, value_name = "IP", default_value = "0.0.0.0", hide_default_value = true)]
    host: IpAddr,
}

fn parse_principal(text: &str) -> Result<String, &'static str> {
    parse_user_name(text).map(|name| Principal::user(&name).as_str().to_owned())
}

pub(super) async fn run(
    command: AclCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = AclsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
    let (rules, effect) = match command {
        AclCommand::Grant(rules) => (rules, "allow"),
        AclCommand::Deny(rules) => (rules, "deny"),
        AclCommand::List { user } => {
            let request = ListAclsRequest { principal: user, only_mirrored: false };
            print_stream(client.list(request), acl_table, admin, output, console).await?;
            return Ok(String::new());
        }
        AclCommand::Revoke { rules, deny, yes } => {
            let selected = rules.to_request(if deny { "deny" } else { "allow" })?;
            let verb = if selected.validate_only { "would delete" } else { "deleted" };
            let question = format!("{}Delete these ACLs?", format_acls(&selected.acls));
            console.confirm(&question, yes || selected.validate_only)?;
            let deleted = admin.call(client.delete(selected)).await?.acls;
            if deleted.is_empty() {
                let message = "none of these ACLs exists";
                let hint = "run `dohle acl list`; to delete a DENY, add --deny";
                return Err(CliError::not_found(message).with_hint(hint));
            }
            return Ok(render(&deleted, output, |acls| format!("{verb} these ACLs:\n{}", format_acls(acls))));
        }
        AclCommand::Check(args) => return check(&args, admin, output, console).await,
        AclCommand::Missing => {
            let missing = admin.call(client.missing(MissingAclsRequest {})).await?;
            let (commands, notes) = suggest(&missing);
            notes.iter().filter(|_| output == Output::Table).for_each(|note| console.eprintln(note));
            return Ok(render(&missing, output, |_| commands));
        }
    };
    for warning in rules.list_warnings() {
        console.eprintln(&format!("warning: {}", printable(&warning)));
    }
    let acls = create(rules.to_request(effect)?, admin, console).await?;
    let heading = if rules.dry_run.is_set() { "would create these ACLs:\n" } else { "" };
    Ok(render(&acls, output, |acls| format!("{heading}{}", format_acls(acls))))
}

/// Creates ACLs for one principal, and prints a note for each reason why they may not have the intended effect.
async fn create(acls: AclList, admin: &AdminClient, console: &mut Console) -> Result<Vec<Acl>, CliError> {
    let mut client = AclsClient::new(admin.channel());
    let acls = admin.call(client.create(acls)).await?.acls;
    let Some(Acl { principal, operation, resource_type, name, .. }) = acls.first().cloned() else { return Ok(acls) };
    // The ACLs exist, so the command succeeds even if the queries for the other notes fail.
    if let Ok(users) = admin.call_stream(UsersClient::new(admin.channel()).list(ListUsersRequest {})).await
        && principal != WILDCARD_PRINCIPAL
        && !users.is_empty()
        && !users.iter().any(|user| Principal::user(&user.name).as_str() == principal)
    {
        console.eprintln(&format!("note: `dohle user list` has no {}; check the name", printable(&principal)));
    }
    let access = Access { principal, host: "0.0.0.0".to_owned(), operation, resource_type, name };
    match admin.call(client.check(access)).await {
        Ok(decision) if !decision.is_enforced => console.eprintln(NOT_ENFORCED),
        Ok(decision) if decision.reason == Decision::SuperUser.to_string() => {
            console.eprintln("note: ACLs have no effect on a super user");
        }
        Ok(_) | Err(_) => {}
    }
    Ok(acls)
}

async fn check(
    args: &CheckArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let [(resource_type, name)] = args.resource.list()[..] else {
        return Err(CliError::usage("only one resource can be checked at a time"));
    };
    let access = Access {
        principal: args.user.clone(),
        host: args.host.to_string(),
        operation: args.operation.clone(),
        resource_type: resource_type.to_owned(),
        name: name.to_owned(),
    };
    let decision = admin.call(AclsClient::new(admin.channel()).check(access.clone())).await?;
    let text = render(&decision, output, format_decision);
    if decision.is_allowed {
        return Ok(text);
    }
    console.print(&text);
    let hint = match (&decision.rule, grant_command(&access, &access.operation)) {
        (Some(_), _) => "delete the rule with `dohle acl revoke --deny`".to_owned(),
        (None, Some(command)) => format!("to allow it, run `{command}`"),
        (None, None) => "allow it with `dohle acl grant`".to_owned(),
    };
    Err(CliError::failed("the access is not allowed").with_hint(hint))
}

fn format_decision(decision: &AccessDecision) -> String {
    let verdict = if decision.is_allowed { "allowed" } else { "denied" };
    let rule = decision.rule.as_ref().map(|rule| format!("\n{}", format_acls(std::slice::from_ref(rule))));
    let caveat = if decision.is_enforced { String::new() } else { format!("\n{NOT_ENFORCED}\n") };
    format!("{verdict}: {}\n{}{caveat}", decision.reason, rule.unwrap_or_default())
}

pub(super) fn format_acls(acls: &[Acl]) -> String {
    acl_table(acls).render()
}

fn acl_table(acls: &[Acl]) -> TextTable {
    let mut table = TextTable::new(["EFFECT", "PRINCIPAL", "HOST", "OPERATION", "RESOURCE", "PATTERN", "NAME"]);
    for Acl { resource_type, pattern_type, name, principal, host, operation, effect } in acls {
        table.push([effect, principal, host, operation, resource_type, pattern_type, name].map(|it| printable(it)));
    }
    table
}

/// Returns the commands that allow the missing accesses, and notes for the operator that contain no client's names.
fn suggest(missing: &MissingAcls) -> (String, Vec<String>) {
    let mut resources = BTreeMap::<_, (&Access, BTreeSet<&str>)>::new();
    // The permission to write to any topic includes `idempotent-write`.
    let writes = missing.accesses.iter().filter(|it| it.operation == "write" && it.resource_type == "topic");
    let writers: BTreeSet<_> = writes.map(|access| &access.principal).collect();
    let is_needed = |access: &&Access| access.operation != "idempotent-write" || !writers.contains(&access.principal);
    for access in missing.accesses.iter().filter(is_needed) {
        let key = (&access.principal, &access.resource_type, &access.name);
        resources.entry(key).or_insert((access, BTreeSet::new())).1.insert(&access.operation);
    }
    let mut commands = String::new();
    let mut anonymous = 0;
    let mut unusual = 0;
    for (access, operations) in resources.into_values() {
        match grant_command(access, &Vec::from_iter(operations).join(",")) {
            _ if access.principal == Principal::anonymous().as_str() => anonymous += 1,
            Some(command) => commands += &format!("{command}\n"),
            None => unusual += 1,
        }
    }
    let note = |applies: bool, text: String| applies.then_some(text);
    let notes = [
        note(*missing == MissingAcls::default(), "no ACL is missing for the requests seen so far".to_owned()),
        note(anonymous > 0, format!("note: omitted the resources of clients that have not logged in: {anonymous}")),
        note(unusual > 0, format!("warning: omitted resources with unsafe names, which -o json shows: {unusual}")),
        note(missing.has_unlisted_accesses, "warning: the list is full; grant these to see the rest".to_owned()),
        note(
            !missing.unreachable.is_empty(),
            format!("warning: these nodes did not respond: {}", join_ids(&missing.unreachable)),
        ),
    ];
    (commands, notes.into_iter().flatten().collect())
}

/// Returns the command that allows `operations` on exactly this resource to exactly this principal, if there is one.
fn grant_command(access: &Access, operations: &str) -> Option<String> {
    // A client can name its group `*`, but an ACL with that name would cover every group.
    if access.name == WILDCARD || access.principal == WILDCARD_PRINCIPAL {
        return None;
    }
    // With `=`, a name that starts with a dash is not taken for a flag.
    let resource = match access.resource_type.as_str() {
        "cluster" => "--cluster".to_owned(),
        kind @ ("topic" | "group" | "transactional-id") => format!("--{kind}={}", quote(&access.name)?),
        _ => return None,
    };
    Some(format!("dohle acl grant {} --operation {} {resource}", quote(&access.principal)?, quote(operations)?))
}

/// Quotes one word for a shell. Returns `None` if the word is empty, or if shells or terminals would disagree about it.
fn quote(word: &str) -> Option<String> {
    if word.is_empty() || word.contains('\\') || printable(word) != word {
        None
    } else if word.chars().all(|c| c.is_ascii_alphanumeric() || "._-:,".contains(c)) {
        Some(word.to_owned())
    } else {
        Some(format!("'{}'", word.replace('\'', r"'\''")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(user: &str, operation: &str, group: &str) -> Access {
        let (operation, name) = (operation.to_owned(), group.to_owned());
        Access { principal: format!("User:{user}"), host: "::1".into(), operation, resource_type: "group".into(), name }
    }

    #[test]
    fn an_impossible_topic_or_a_false_wildcard_gets_a_warning() {
        let warn = |flags: &str| {
            let command = RuleArgs::augment_args(clap::Command::new("grant"));
            let matches = command.try_get_matches_from(format!("grant a {flags}").split(' ')).unwrap();
            let rules = <RuleArgs as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
            rules.list_warnings().join("; ")
        };
        for topic in ["orders*", "orders* --prefix", "* --prefix", "a/b", "."] {
            assert!(warn(&format!("--producer --topic {topic}")).contains("use --prefix"), "{topic}");
        }
        for topic in ["orders", "*", "orders- --prefix", ". --prefix"] {
            assert_eq!(warn(&format!("--consumer --group g --topic {topic}")), "", "{topic}");
        }
        for resource in ["--group g*", "--group * --prefix", "--transactional-id t*"] {
            assert!(warn(&format!("--operation read {resource}")).contains("is not a wildcard"), "{resource}");
        }
        for resource in ["--group *", "--group a/b", "--cluster"] {
            assert_eq!(warn(&format!("--operation read {resource}")), "", "{resource}");
        }
    }

    #[test]
    fn suggestions_merge_operations_and_quote_names() {
        let accesses = vec![access("a", "read", "g"), access("a", "describe", "g"), access("b c", "read", "-'$(id)")];
        let (commands, notes) = suggest(&MissingAcls { accesses, ..MissingAcls::default() });
        let expected = "dohle acl grant User:a --operation describe,read --group=g\n\
                        dohle acl grant 'User:b c' --operation read --group='-'\\''$(id)'\n";
        assert_eq!((commands.as_str(), notes), (expected, Vec::new()));
    }

    #[test]
    fn idempotent_write_is_suggested_only_to_a_user_who_writes_to_no_topic() {
        let on = |resource_type: &str, access| Access { resource_type: resource_type.to_owned(), ..access };
        let idempotent = |user| on("cluster", access(user, "idempotent-write", CLUSTER_NAME));
        let accesses = vec![idempotent("a"), on("topic", access("a", "write", "t")), idempotent("b")];
        let expected = "dohle acl grant User:a --operation write --topic=t\n\
                        dohle acl grant User:b --operation idempotent-write --cluster\n";
        assert_eq!(suggest(&MissingAcls { accesses, ..MissingAcls::default() }).0, expected);
    }

    #[test]
    fn nothing_is_suggested_for_wildcards_control_characters_or_anonymous_clients() {
        let names = ["*", "", "a\nreboot", "\u{1b}[2K", "a\\", "\u{202e}a"];
        let mut accesses = Vec::from(names.map(|name| access("a", "read", name)));
        accesses.extend([access("*", "read", "g"), access("ANONYMOUS", "read", "g")]);
        let (commands, notes) = suggest(&MissingAcls { accesses, unreachable: vec![3], has_unlisted_accesses: false });
        assert_eq!(commands, "");
        let counts: Vec<_> = notes.iter().filter_map(|note| note.rsplit(' ').next()).collect();
        assert_eq!(counts, ["1", "7", "3"], "{notes:?}");
    }
}
