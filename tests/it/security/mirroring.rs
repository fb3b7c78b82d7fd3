//! Mirrors a locked cluster into another one, with its ACLs, and searches the target for the source's password.

use std::fs;
use std::io::Read;

use bytes::Bytes;
use flate2::read::GzDecoder;

use super::commands::{Outcome, locked_node, shell};
use super::secrets::{PASSWORD, Secrets};
use crate::cluster::Cluster;
use crate::process::{TIMEOUT, poll_until};

const REFUSED: i32 = 5;

/// The remedy for a source that may hide groups.
const GROUP_LIST_REMEDY: &str = "Describe on the cluster, or copy no groups";

/// The report of the topic that the source hides.
const HIDDEN_TOPIC: &str = "topic payroll is not copied: the source hides it";

/// The reason that the late writes give for that topic.
const HIDING_SOURCE: &str = "the source hides topic payroll";

/// The warning for a user who cannot list the source's replicas.
const HIDDEN_TOPICS_WARNING: &str = "hidden topics cannot be ruled out";

/// Creates a topic, a group and a user with only the permissions that docs/mirroring.md lists. The user's settings are
/// in `mirror.properties`. A second topic, `payroll`, is hidden from that user.
fn prepare_source(source: &Cluster) {
    let script = format!(
        "echo {PASSWORD} | dohle user create mirror --password-stdin --client-properties mirror.properties
         dohle acl grant mirror --operation read,describe-configs --topic '*'
         dohle acl grant mirror --operation describe --group '*' --transactional-id '*'
         dohle acl grant mirror --operation describe --cluster
         dohle acl grant alice --operation read --topic orders
         dohle acl deny mirror --operation all --topic payroll
         dohle topic create payroll
         dohle topic create orders
         echo paid | dohle topic produce orders
         dohle group reset billing --topic orders --to-latest --execute --yes"
    );
    shell(source, 1, &script).ok();
}

/// Returns a file that a command has written to its working directory.
fn read_file(cluster: &Cluster, name: &str) -> Vec<u8> {
    fs::read(cluster.data_directory(1).with_file_name(name)).unwrap()
}

/// Checks everything that the target shows or exports for the password.
fn assert_password_is_absent(target: &Cluster, secrets: &Secrets) {
    let sh = |command: &str| shell(target, 1, &format!("dohle {command}"));
    for command in [
        "mirror list",
        "mirror list -o json",
        "mirror status primary --partitions",
        "mirror status primary -o json",
        "metadata log --all --expand",
        "metadata log --all --expand -o json",
        "events --all --expand -o json",
        "audit -o json",
    ] {
        let run = || {
            let Outcome { out, err, .. } = sh(command);
            let output = out + &err;
            secrets.assert_absent(command, &output, "");
            output
        };
        poll_until(&format!("`{command}` shows the mirror"), run, |output| output.contains("primary"));
    }
    secrets.assert_absent("the export", &sh("export").ok(), "");

    sh("metadata backup backup").ok();
    secrets.assert_absent("the backup", &String::from_utf8_lossy(&read_file(target, "backup")), "primary");

    // A bundle leaves out whatever the node is too slow to return.
    let take_bundle = || shell(target, 1, "rm -f bundle.tar.gz; dohle debug bundle bundle.tar.gz");
    poll_until("the bundle is complete", take_bundle, |outcome| outcome.code == Some(0));
    let mut bundle = Vec::new();
    GzDecoder::new(read_file(target, "bundle.tar.gz").as_slice()).read_to_end(&mut bundle).unwrap();
    secrets.assert_absent("the debug bundle", &String::from_utf8_lossy(&bundle), "primary");

    secrets.assert_absent("the log", &target.log(1).join("\n"), "primary");
}

/// Checks that a new topic is not created while its ACLs cannot be read, because an older grant may cover it.
fn check_new_topic_waits_for_acls(source: &Cluster, target: &Cluster) {
    let show = |command: &str| shell(target, 1, &format!("dohle {command}")).out;
    shell(source, 1, "dohle acl revoke mirror --operation describe --cluster --yes").ok();
    let status = || show("mirror status primary -o json");
    poll_until("the ACLs cannot be read", status, |status| status.contains("without the DESCRIBE permission"));

    // Once the setting has arrived, the mirror has seen the new topic too.
    let script = "dohle acl grant erin --operation read --topic refunds
                  dohle topic create refunds
                  dohle config set --topic orders retention.ms=123456789";
    shell(source, 1, script).ok();
    poll_until("the setting is copied", || show("topic describe orders"), |topic| topic.contains("=123456789"));
    let topics = shell(target, 1, "dohle topic list").ok();
    assert!(!topics.contains("refunds"), "{topics}");

    shell(source, 1, "dohle acl grant mirror --operation describe --cluster").ok();
    poll_until("the topic is created", || show("topic list"), |topics| topics.contains("refunds"));
    let acls = shell(target, 1, "dohle acl list").ok();
    assert!(acls.contains("erin"), "{acls}");
}

/// Checks that the status notices the deletion of a copy before the mirror's coordinator does.
fn check_deleted_copy_is_missed(target: &Cluster) {
    let wait = format!("dohle mirror status primary --wait --timeout {}", TIMEOUT.as_secs());
    shell(target, 1, &wait).ok();
    shell(target, 1, "dohle topic delete orders --yes").ok();
    let status = shell(target, 1, "dohle mirror status primary -o json").json();
    let is_copied_again = status["topics"].as_array().unwrap().iter().any(|topic| topic["name"] == "orders");
    assert!(is_copied_again || status["is_caught_up"] == false, "{status}");
    shell(target, 1, &wait).ok();
}

/// Checks that a user from whom the source may hide groups is accepted only for a mirror that copies none.
fn check_creation_needs_all_groups(source: &Cluster, target: &Cluster, login: &str) {
    shell(source, 1, "dohle acl revoke mirror --operation describe --cluster --yes").ok();
    let create = format!("dohle mirror create primary --from {} --source-config {login}", source.bootstrap());
    let dry_run = || shell(target, 1, &format!("{create} --dry-run"));
    let is_refused = |outcome: &Outcome| outcome.err.contains(GROUP_LIST_REMEDY);
    poll_until("the user is refused", dry_run, is_refused).assert_fails(REFUSED, GROUP_LIST_REMEDY);
    let without_groups = shell(target, 1, &format!("{create} --exclude-groups '.*' --dry-run"));
    assert!(without_groups.code == Some(0) && without_groups.err.contains(HIDDEN_TOPICS_WARNING), "{without_groups:?}");
    shell(source, 1, "dohle acl grant mirror --operation describe --cluster").ok();
}

/// Checks that both kinds of promotion are refused while the source may hide groups, and that others are still copied.
fn check_promotion_needs_all_groups(source: &Cluster, target: &Cluster) {
    let run = |command: &str| shell(target, 1, &format!("dohle {command}"));

    // The ACLs need the same permission, so they would prevent a planned promotion too.
    run("mirror alter primary --no-acls").ok();
    let script = "dohle acl revoke mirror --operation describe --cluster --yes
                  dohle group reset auditors --topic orders --to-latest --execute --yes";
    shell(source, 1, script).ok();
    poll_until("the listed group is copied", || run("group describe auditors").out, |group| group.contains("orders"));
    for options in ["--force", "--timeout 2"] {
        let promote = || run(&format!("mirror promote primary {options} --dry-run"));
        let is_refused = |outcome: &Outcome| outcome.err.contains(GROUP_LIST_REMEDY);
        poll_until("the promotion is refused", promote, is_refused).assert_fails(REFUSED, GROUP_LIST_REMEDY);
    }

    shell(source, 1, "dohle acl grant mirror --operation describe --cluster").ok();
    run("mirror alter primary --acls").ok();
    run(&format!("mirror status primary --wait --timeout {}", TIMEOUT.as_secs())).ok();
}

/// Checks that a hidden topic prevents both kinds of promotion only while the mirror selects it.
fn check_promotion_needs_all_topics(source: &Cluster, target: &Cluster) {
    let run = |command: &str| shell(target, 1, &format!("dohle {command}"));
    let force = || run("mirror promote primary --force --dry-run");
    let promote = || run("mirror promote primary --dry-run");
    let is_decided = |outcome: &Outcome| outcome.code == Some(0) || outcome.err.contains(HIDDEN_TOPIC);

    run("mirror alter primary --exclude-topics nothing").ok();
    poll_until("the promotion is checked", promote, is_decided).assert_fails(REFUSED, HIDDEN_TOPIC);
    let is_named = |outcome: &Outcome| outcome.err.contains("topic payroll has no copy here");
    poll_until("the forced promotion is refused", force, is_named).assert_fails(REFUSED, "--accept-loss");
    let show = || run("mirror status primary").out;
    let status = poll_until("the status lists the topic", show, |status| status.contains("the source hides it"));
    assert!(!status.contains("copying, caught up"), "{status}");

    run("mirror alter primary --exclude-topics payroll --exclude-groups '.*' --no-acls").ok();
    let outcome = poll_until("the promotion is checked without the topic", promote, is_decided);
    assert!(outcome.code == Some(0) && !outcome.err.contains(HIDDEN_TOPICS_WARNING), "{outcome:?}");

    shell(source, 1, "dohle acl revoke mirror --operation describe --cluster --yes").ok();
    poll_until("the promotion warns", promote, |outcome| outcome.err.contains(HIDDEN_TOPICS_WARNING)).ok();

    // A doubt sets no mark.
    let only_warns = |outcome: &Outcome| outcome.code == Some(0) && outcome.err.contains(HIDDEN_TOPICS_WARNING);
    poll_until("the forced promotion warns", force, only_warns);
    poll_until("the status shows the doubt", show, |status| status.contains(HIDDEN_TOPICS_WARNING));
}

/// Promotes the mirror, and checks that its status does not deny late writes to a hidden topic.
fn check_late_writes_are_unknown(source: &Cluster, target: &Cluster) {
    let run = |command: &str| shell(target, 1, &format!("dohle {command}"));
    shell(source, 1, "dohle acl grant mirror --operation describe --cluster").ok();
    run("mirror alter primary --exclude-topics nothing").ok();
    run("mirror promote primary --force --accept-loss --yes").ok();
    let unknown = format!("unknown: {HIDING_SOURCE}");
    poll_until("the late writes are unknown", || run("mirror status primary").out, |status| status.contains(&unknown));
}

#[test]
fn a_mirror_copies_the_acls_of_a_locked_source_and_never_reveals_its_password() {
    let source = locked_node();
    let mut target = locked_node();
    prepare_source(&source);
    let mut secrets = Secrets::default();
    secrets.add("the source's password", PASSWORD);
    let sh = |script: &str| {
        let outcome = shell(&target, 1, script);
        secrets.assert_absent(script, &format!("{outcome:?}"), "");
        outcome
    };
    let login = source.data_directory(1).with_file_name("mirror.properties").display().to_string();
    let create = format!("dohle mirror create primary --from {} --acls --source-config", source.bootstrap());

    sh(&format!("sed 's/{PASSWORD}/{PASSWORD}-wrong/' {login} >wrong.properties")).ok();
    let wrong_password = sh(&format!("{create} wrong.properties"));
    assert!(
        wrong_password.code != Some(0) && wrong_password.err.contains("failed to authenticate"),
        "{wrong_password:?}"
    );

    // A mirror can create any topic and any ACL, so every permission on the cluster is too little.
    sh("dohle user create carol --client-properties carol.properties").ok();
    sh("dohle acl grant carol --operation all --cluster").ok();
    let as_carol = |command: &str| sh(&format!("{command} --command-config carol.properties"));
    as_carol(&format!("{create} {login}")).assert_fails(1, "User:carol is not a super user");

    check_creation_needs_all_groups(&source, &target, &login);
    let dry_run = || sh(&format!("{create} {login} --dry-run"));
    poll_until("the dry run reports the hidden topic", dry_run, |outcome| outcome.err.contains(HIDDEN_TOPIC)).ok();
    sh(&format!("{create} {login} --exclude-topics payroll")).ok();
    sh(&format!("dohle mirror status primary --wait --timeout {}", TIMEOUT.as_secs())).ok();
    assert_eq!(sh("dohle topic consume orders").ok(), "paid\n");
    assert!(sh("dohle group describe billing").ok().contains("orders"), "the group's offset should be copied");
    for change in ["alter primary --no-acls", "promote primary --force --yes", "delete primary --delete-topics --yes"] {
        as_carol(&format!("dohle mirror {change}")).assert_fails(1, "User:carol is not a super user");
    }

    // A tenant who deleted a copy would hold back the group offsets of all others.
    sh("dohle user create dave --client-properties dave.properties").ok();
    sh("dohle acl grant dave --operation all --topic orders").ok();
    let deletion = sh("dohle topic delete orders --yes --command-config dave.properties");
    assert!(deletion.code != Some(0) && deletion.err.contains("User:dave"), "{deletion:?}");

    let list_acls = || sh("dohle acl list").ok();
    poll_until("the ACL is copied", list_acls, |acls| acls.contains("alice"));
    shell(&source, 1, "dohle acl revoke alice --operation read --topic orders --yes").ok();
    let acls = poll_until("the revocation is copied", list_acls, |acls| !acls.contains("alice"));
    assert!(acls.contains("carol"), "an ACL that the source never had should stay: {acls}");
    check_new_topic_waits_for_acls(&source, &target);
    check_deleted_copy_is_missed(&target);
    check_promotion_needs_all_groups(&source, &target);
    check_promotion_needs_all_topics(&source, &target);
    check_late_writes_are_unknown(&source, &target);

    // A failed login is the most likely occasion to quote the credentials.
    shell(&source, 1, "dohle user set-password mirror").ok();
    let status = || sh("dohle mirror status primary -o json").out;
    poll_until("the mirror reports the failed login", status, |status| status.contains("failed to authenticate"));
    assert_password_is_absent(&target, &secrets);

    target.stop(1);
    let history = fs::read(target.data_directory(1).join("history/00000000000000000001.history")).unwrap();
    secrets.assert_absent("the history's file", &format!("{:?}", Bytes::from(history)), "primary");
}
