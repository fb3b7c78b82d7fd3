//! Takes debug bundles of a locked cluster that knows every kind of secret, with and without a quorum.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;

use base64::prelude::{BASE64_STANDARD, Engine};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::sasl_handshake::SaslHandshakeRequest;
use dohle::quorum::Backup;
use flate2::read::GzDecoder;
use serde_json::Value;

use super::admin::{basic, get};
use super::certificates::TestCa;
use super::commands::{Outcome, shell};
use super::peers::{SECRET_FILE, Secret};
use super::sasl::{bearer, key_set, plain, token};
use super::secrets::{JAAS, PASSWORD, Secrets, value};
use super::tls::{TlsClient, trusting};
use crate::cluster::Cluster;
use crate::process::{eventually, poll_until};

/// The key, the header and the value of the test's record contain this text.
const RECORD: &str = "card-4111-1111-1111";

/// An unpacked bundle, by the paths below its top directory.
struct Bundle(BTreeMap<String, String>);

impl Bundle {
    /// Unpacks a bundle. Every file must be text, so that none has a key in its binary form.
    fn read(cluster: &Cluster, name: &str) -> Self {
        let path = cluster.data_directory(1).with_file_name(name);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let mut archive = tar::Archive::new(GzDecoder::new(fs::File::open(path).unwrap()));
        let mut files = BTreeMap::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().to_str().unwrap().to_owned();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            files.insert(path.split_once('/').unwrap().1.to_owned(), text);
        }
        Self(files)
    }

    fn has(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    #[track_caller]
    fn text(&self, path: &str) -> &str {
        self.0.get(path).unwrap_or_else(|| panic!("{path} is missing: {}", self.0["manifest.json"]))
    }

    #[track_caller]
    fn json(&self, path: &str) -> Value {
        serde_json::from_str(self.text(path)).unwrap()
    }

    /// Checks that a file of JSON lines has one whose `field` equals `value`, and returns that line.
    #[track_caller]
    fn expect_line(&self, path: &str, field: &str, value: &str) -> Value {
        let mut lines = self.text(path).lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.find(|line| line[field] == value).unwrap_or_else(|| panic!("{path} has no line with {field} {value}"))
    }

    /// Returns the reason that the manifest gives for a missing node, and checks that the node has no files.
    #[track_caller]
    fn problem_of(&self, node: usize) -> String {
        assert!(!self.0.keys().any(|path| path.starts_with(&format!("nodes/{node}/"))), "node {node} has files");
        let manifest = self.json("manifest.json");
        assert_eq!(manifest["is_complete"], false);
        assert_eq!(manifest["nodes"][node - 1]["node_id"], node);
        manifest["nodes"][node - 1]["problem"].as_str().unwrap().to_owned()
    }

    #[track_caller]
    fn assert_has_cluster_files(&self) {
        let status = self.json("status.json");
        assert!(self.text("status.txt").contains(status["cluster_id"].as_str().unwrap()), "{status}");
        assert_eq!(self.json("findings.json"), status["findings"]);
        let setting = self.expect_line("dynamic-settings.jsonl", "owner", "topic orders");
        assert_eq!(setting["value"], "123456789");
        assert!(self.text("history.jsonl").contains("carol"), "the history should show the new user");
    }

    #[track_caller]
    fn assert_has_node_files(&self, node: usize) {
        let path = |name: &str| format!("nodes/{node}/{name}");
        assert_eq!(self.json(&path("health.json"))["node_id"], node);
        assert_eq!(self.expect_line(&path("log.jsonl"), "event", "node.started")["node"], node.to_string());
        assert!(!self.text(&path("log.jsonl")).contains(r#""level":"DEBUG""#), "debug lines have their own file");
        assert!(self.text(&path("metrics.txt")).contains("dohle_admin_failed_logins_total"), "node {node}");
        let password = self.expect_line(&path("startup-settings.jsonl"), "key", "ssl.keystore.password");
        assert_eq!(password["value"], "[hidden]");
    }

    #[track_caller]
    fn assert_has_none_of(&self, secrets: &Secrets) {
        for (path, text) in &self.0 {
            secrets.assert_absent(path, text, "");
        }
    }
}

/// Runs `dohle debug bundle` on a node's machine until its bundle satisfies `is_ready`, because a bundle leaves out
/// whatever a node is too slow to return. Checks every bundle for secrets, including those that it discards.
#[track_caller]
fn take_bundle(
    cluster: &Cluster,
    node: usize,
    (name, options): (&str, &str),
    secrets: &Secrets,
    is_ready: impl Fn(&Bundle) -> bool,
) -> (Outcome, Bundle) {
    let path = cluster.data_directory(1).with_file_name(name);
    assert!(!path.exists(), "{name} should not exist yet");
    eventually("the bundle has the expected files", || {
        let outcome = shell(cluster, node, &format!("dohle debug bundle {name} {options}"));
        if !path.exists() {
            return Err(outcome);
        }
        let bundle = Bundle::read(cluster, name);
        bundle.assert_has_none_of(secrets);
        if !is_ready(&bundle) {
            fs::remove_file(&path).unwrap();
            return Err(outcome);
        }
        Ok((outcome, bundle))
    })
}

/// Gives a node its secret file and the keys that verify OAuth tokens, and starts it.
fn launch(cluster: &mut Cluster, node: usize, secret: &Secret) {
    let data = cluster.data_directory(node);
    secret.copy_to(&data, "shared.secret");
    fs::write(data.join("keys.json"), key_set(1)).unwrap();
    cluster.launch(node);
}

/// Starts two brokers and one node that is only a controller, with a secret in each kind of setting.
fn start_cluster(secret: &Secret, secrets: &mut Secrets) -> Cluster {
    // No listener has this name, so the nodes keep the certificates that the command line trusts.
    let private_key = TestCa::new("Test CA").issue("broker").key_pem;
    secrets.add("the private key", private_key.lines().nth(2).unwrap());
    let settings = [
        SECRET_FILE.to_owned(),
        "dohle.secure=true".to_owned(),
        "sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512,PLAIN,OAUTHBEARER".to_owned(),
        "sasl.oauthbearer.jwks.endpoint.url=file://{data}/keys.json".to_owned(),
        format!("sasl.oauthbearer.token.endpoint.url=https://app:{PASSWORD}@example.com/token"),
        format!("sasl.oauthbearer.client.credentials.client.secret={PASSWORD}"),
        format!("ssl.key.password={PASSWORD}"),
        format!("ssl.keystore.password={PASSWORD}"),
        format!("listener.name.plaintext.ssl.truststore.password={PASSWORD}"),
        format!("listener.name.plaintext.plain.sasl.jaas.config={JAAS}"),
        format!("listener.name.other.ssl.keystore.key={private_key}"),
    ];
    let mut cluster = Cluster::new(3, &settings.each_ref().map(String::as_str));
    cluster.configure(3, &["process.roles=controller"]);
    (1..=3).for_each(|node| launch(&mut cluster, node, secret));
    for node in 1..=3 {
        cluster.wait_for_event(node, "node.ready");
    }
    shell(&cluster, 1, "dohle status --wait --brokers 2").ok();
    cluster
}

/// Raises the log level of both brokers, and then makes them handle records, passwords and tokens.
fn use_secrets(cluster: &Cluster, secrets: &mut Secrets) {
    shell(cluster, 1, "dohle kafka-tools install bin").ok();
    for node in 1..=2 {
        let login = format!("--bootstrap-server {} --command-config 1/client.properties", cluster.kafka(node));
        let change = format!("--entity-type broker-loggers --entity-name {node} --alter --add-config root=TRACE");
        shell(cluster, node, &format!("bin/kafka-configs {login} {change}")).ok();
    }
    let script = format!(
        "echo {PASSWORD} | dohle user create carol --password-stdin --client-properties carol.properties
         dohle acl grant carol --operation all --cluster
         dohle topic create orders --config retention.ms=123456789
         echo {RECORD} | dohle topic produce orders --key {RECORD} --header card={RECORD}
         dohle metadata backup backup"
    );
    shell(cluster, 1, &script).ok();
    let search = || shell(cluster, 2, &format!("dohle topic consume orders --search {RECORD}"));
    poll_until("the record is found", search, |outcome| outcome.out.contains(RECORD));
    secrets.add("a record", RECORD);
    secrets.add("a password", PASSWORD);

    let oauth_token = token(1, 3_600_000);
    secrets.add("an OAuth token", oauth_token.rsplit('.').next().unwrap());
    let config = trusting(&fs::read_to_string(cluster.data_directory(1).join("ca.pem")).unwrap());
    for node in 1..=2 {
        let connect = || TlsClient::connect(cluster.kafka(node), &config);
        assert_eq!(connect().log_in("carol", PASSWORD).unwrap(), ErrorCode::None);

        // This user has typed the password into the wrong field.
        assert_ne!(connect().log_in(PASSWORD, "x").unwrap(), ErrorCode::None);
        for (mechanism, message) in [("PLAIN", plain("dave", PASSWORD)), ("OAUTHBEARER", bearer(&oauth_token))] {
            let mut client = connect();
            client.call(1, &SaslHandshakeRequest { mechanism: mechanism.into() }).unwrap();
            assert_eq!(client.authenticate(message).unwrap().error_code, ErrorCode::None, "{mechanism}");
        }
        for (user, password, status) in [(PASSWORD, "x", 401), ("carol", PASSWORD, 200)] {
            let header = basic(user, password);
            assert_eq!(get(cluster.admin(node), "/metrics", &header).0, status);
            secrets.add("a Basic header", &header["Basic ".len()..]);
        }
    }
}

/// Adds the secrets that the cluster has generated.
fn add_generated_secrets(cluster: &Cluster, secret: &Secret, secrets: &mut Secrets) {
    let file = fs::read_to_string(&secret.path).unwrap();
    for key in ["peer.secret", "ca.key"] {
        secrets.add(key, BASE64_STANDARD.decode(value(&file, key)).unwrap());
    }
    secrets.add("admin.password", value(&file, "admin.password"));
    for node in 1..=3 {
        secrets.add("admin.token", fs::read(cluster.data_directory(node).join("admin.token")).unwrap());
    }

    let backup = Backup::decode(&fs::read(cluster.data_directory(1).with_file_name("backup")).unwrap()).unwrap();
    let users = backup.metadata.image.users();
    assert!(users.contains("carol"), "the backup should have the new user's credentials");
    for (_, _, credential) in users.iter() {
        secrets.add("a salt", &credential.salt);
        secrets.add("a stored key", &credential.stored_key);
        secrets.add("a server key", &credential.server_key);
    }
}

#[test]
fn a_bundle_has_every_reachable_node_and_no_secret_with_or_without_a_quorum() {
    let secret = Secret::create();
    let mut secrets = Secrets::default();
    let mut cluster = start_cluster(&secret, &mut secrets);
    use_secrets(&cluster, &mut secrets);
    add_generated_secrets(&cluster, &secret, &mut secrets);

    // Every permission on the cluster is too little, and a failed command leaves no file behind.
    let as_carol = shell(&cluster, 1, "dohle debug bundle full.tar.gz --command-config carol.properties");
    as_carol.assert_fails(1, "User:carol is not a super user");

    let is_complete = |bundle: &Bundle| bundle.json("manifest.json")["is_complete"] == true;
    let (outcome, bundle) = take_bundle(&cluster, 1, ("full.tar.gz", ""), &secrets, is_complete);
    assert!(outcome.err.contains("[3/3] node "), "{outcome:?}");
    assert!(outcome.ok().starts_with("wrote full.tar.gz ("), "the command should name the file");
    shell(&cluster, 1, "dohle debug bundle full.tar.gz").assert_fails(5, "full.tar.gz already exists");
    let unwritable = shell(&cluster, 1, "dohle debug bundle missing/full.tar.gz");
    unwritable.assert_fails(1, "failed to write missing/full.tar.gz");
    assert!(!unwritable.err.contains("reading"), "nothing should be collected: {unwritable:?}");
    bundle.assert_has_cluster_files();
    (1..=3).for_each(|node| bundle.assert_has_node_files(node));
    bundle.expect_line("nodes/2/debug-log.jsonl", "event", "sasl.logged_in");
    let audit = || shell(&cluster, 1, "dohle audit --category read --action DebugFiles/Read --resource NODE:2 -o json");
    poll_until("the read is audited", audit, |outcome| outcome.out.contains("log.jsonl"));

    cluster.kill(3);
    let (outcome, bundle) = take_bundle(&cluster, 1, ("dead.tar.gz", "-o json"), &secrets, |it| it.has("status.json"));
    outcome.assert_fails(6, "the bundle is incomplete");
    assert_eq!(serde_json::from_str::<Value>(&outcome.out).unwrap()["manifest"], bundle.json("manifest.json"));
    assert!(bundle.problem_of(3).contains("cannot be reached"), "{outcome:?}");

    // Without a quorum, a controller that has lost its disk cannot finish starting.
    cluster.freeze(2);
    fs::remove_dir_all(cluster.data_directory(3)).unwrap();
    launch(&mut cluster, 3, &secret);
    cluster.wait_for_event(3, "node.vote_lost");
    secrets.add("admin.token", fs::read(cluster.data_directory(3).join("admin.token")).unwrap());
    eventually("no controller is active", || shell(&cluster, 1, "dohle status").err.find("no controller").ok_or(()));

    // A password must work too, although no controller can confirm that it is current.
    let arguments = ("broken.tar.gz", "--command-config 1/client.properties");
    let has_own_files = |bundle: &Bundle| {
        let shared = ["status.json", "dynamic-settings.jsonl", "history.jsonl"];
        let own = ["nodes/1/health.json", "nodes/1/log.jsonl", "nodes/1/startup-settings.jsonl", "nodes/1/metrics.txt"];
        shared.into_iter().chain(own).all(|path| bundle.has(path))
    };
    let (outcome, bundle) = take_bundle(&cluster, 1, arguments, &secrets, has_own_files);
    outcome.assert_fails(6, "the bundle is incomplete");
    assert_eq!(bundle.json("status.json")["controller"], Value::Null);
    assert_eq!(bundle.json("findings.json")[0]["severity"], "critical");
    bundle.assert_has_cluster_files();
    bundle.assert_has_node_files(1);
    assert!(bundle.problem_of(2).contains(cluster.peer(2)), "{outcome:?}");
    assert!(bundle.problem_of(3).contains("still starting"), "{outcome:?}");

    // On its own machine, the starting node returns the log that shows what it is waiting for.
    let has_log = |bundle: &Bundle| {
        bundle.has("nodes/contacted/log.jsonl") && bundle.has("nodes/contacted/startup-settings.jsonl")
    };
    let (outcome, bundle) = take_bundle(&cluster, 3, ("starting.tar.gz", ""), &secrets, has_log);
    outcome.assert_fails(6, "status.json: ");
    bundle.expect_line("nodes/contacted/log.jsonl", "event", "node.vote_lost");
    bundle.expect_line("nodes/contacted/startup-settings.jsonl", "value", "[hidden]");
    cluster.kill(2);
}
