//! Real clients over TLS and SASL, and Kafka's tools against a node started with `--secure`.
//!
//! Every client logs in as `alice`, who is not a super user, so each login must yield the principal that her ACLs name.

use std::process::{Command, Output, Stdio};

use rcgen::SanType;
use tempfile::TempDir;

use super::tools::{install_client, run};
use crate::cluster::{free_address, loopback_host};
use crate::harness;
use crate::process::{DOHLE, Server, http_get, with_timeout};
use crate::programs::is_missing;
use crate::security::certificates::TestCa;

const PASSWORD: &str = "correct-horse-battery";

/// One way to log in. On the SSL listener, the client certificate identifies the user instead of the password.
#[derive(Clone, Copy, Debug)]
struct Login {
    protocol: &'static str,
    mechanism: &'static str,
    password: &'static str,
}

const LOGINS: [Login; 4] = [
    Login { protocol: "SSL", mechanism: "none", password: "none" },
    Login { protocol: "SASL_PLAINTEXT", mechanism: "SCRAM-SHA-256", password: PASSWORD },
    Login { protocol: "SASL_SSL", mechanism: "SCRAM-SHA-512", password: PASSWORD },
    Login { protocol: "SASL_SSL", mechanism: "PLAIN", password: PASSWORD },
];
const WRONG_LOGIN: Login = Login { password: "wrong", ..LOGINS[2] };

/// A running node. The server is declared first, so that it ends before its directory is removed.
struct Node {
    _server: Server,
    admin: String,
    listeners: Vec<(&'static str, String)>,
    dir: TempDir,
}

impl Node {
    fn start(dir: TempDir, listeners: &[&'static str], arguments: &[String]) -> Self {
        harness::acquire_process_permit();
        let listeners: Vec<_> = listeners.iter().map(|name| (*name, free_address())).collect();
        let listen: Vec<_> = listeners.iter().map(|(name, address)| format!("{name}://{address}")).collect();
        let (admin, mut command) = (free_address(), Command::new(DOHLE));
        command.env_clear().args(["server", "--log", "json", "--listen", &listen.join(",")]);
        command.args(["--peer-listen", &free_address(), "--admin-listen", &admin]);
        command.args(["--set", "group.initial.rebalance.delay.ms=0", "--set", "offsets.topic.num.partitions=1"]);
        let mut server = Server::start("node", command.arg("--data-dir").arg(dir.path().join("data")).args(arguments));
        server.wait_until("the node is ready", || http_get(&admin, "/readyz").is_ok_and(|(status, _)| status == 200));
        Self { _server: server, admin, listeners, dir }
    }

    /// Starts a node with the authorizer and a listener for each protocol, on which alice may use `alice-*`.
    fn with_three_listeners() -> Self {
        let (dir, ca) = (TempDir::new().unwrap(), TestCa::new("test CA"));
        let host = SanType::IpAddress(loopback_host().parse().unwrap());
        let certificate = ca.issue_with("node", |params| params.subject_alt_names.push(host));
        ca.issue("alice").write(&dir.path().join("alice.pem"));
        let settings = [
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512,PLAIN",
            "ssl.keystore.type=PEM",
            &format!("ssl.keystore.location={}", certificate.write(&dir.path().join("node.pem"))),
            "ssl.truststore.type=PEM",
            &format!("ssl.truststore.location={}", ca.write(&dir.path().join("ca.pem"))),
            "listener.name.ssl.ssl.client.auth=required",
            "ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/",
        ];
        let arguments: Vec<_> = settings.iter().flat_map(|setting| ["--set", setting]).map(str::to_owned).collect();
        let node = Self::start(dir, &["SSL", "SASL_PLAINTEXT", "SASL_SSL"], &arguments);
        node.dohle("user create alice --password-stdin", PASSWORD);
        node.dohle("acl grant alice --producer --consumer --topic alice- --group alice- --prefix", "");
        node
    }

    fn dohle(&self, arguments: &str, input: &str) {
        run(Command::new(DOHLE).args(arguments.split(' ')).args(["--admin", &self.admin]), input);
    }

    fn address(&self, protocol: &str) -> &str {
        &self.listeners.iter().find(|(name, _)| *name == protocol).unwrap().1
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, contents: &str) -> String {
        std::fs::write(self.path(name), contents).unwrap();
        self.path(name)
    }

    /// Checks a client with each login. `commands` must together produce the topic's name to the topic, and print it
    /// after consuming it. With a wrong password, the last command must fail with `rejection`.
    fn check_client(&self, client: &str, rejection: &str, commands: impl Fn(Login, &str) -> Vec<Command>) {
        for (number, login) in LOGINS.into_iter().enumerate() {
            let topic = format!("alice-{client}-{number}");
            self.dohle(&format!("topic create {topic}"), "");
            let outputs = commands(login, &topic).into_iter().map(|mut it| run(&mut it, &format!("{topic}\n")).output);
            assert_eq!(outputs.collect::<String>().trim(), topic, "{client} with {login:?}");
        }
        let mut wrong = commands(WRONG_LOGIN, &format!("alice-{client}-0"));
        expect_failure(wrong.last_mut().unwrap(), rejection);
    }

    /// Checks one of the programs in `tests/clients`, which all take the same arguments.
    fn check_program(&self, client: &str, rejection: &str, script: &str, program: &str) {
        let script = install_client(script);
        self.check_client(client, rejection, |Login { protocol, mechanism, password }, topic| {
            let mut command = with_timeout(&script);
            command.args([program, self.address(protocol), topic, protocol, mechanism, password]);
            command.args([self.path("ca.pem"), self.path("alice.pem")]);
            vec![command]
        });
    }

    fn kcat_commands(&self, Login { protocol, mechanism, password }: Login, topic: &str) -> Vec<Command> {
        let identity = match protocol {
            "SSL" => format!("ssl.certificate.location={0}\nssl.key.location={0}", self.path("alice.pem")),
            _ => format!("sasl.mechanism={mechanism}\nsasl.username=alice\nsasl.password={password}"),
        };
        let config = format!("security.protocol={protocol}\nssl.ca.location={}\n{identity}\n", self.path("ca.pem"));
        let config = self.write("kcat.properties", &config);
        let command = |arguments: &[&str]| {
            let mut command = with_timeout("kcat");
            command.args(["-F", &config, "-b", self.address(protocol), "-t", topic]).args(arguments);
            command
        };
        vec![command(&["-P"]), command(&["-C", "-o", "beginning", "-c", "1"])]
    }

    fn java_commands(&self, login: Login, topic: &str) -> Vec<Command> {
        let identity = match login.protocol {
            "SSL" => format!("ssl.keystore.type=PEM\nssl.keystore.location={}", self.path("alice.pem")),
            _ => java_login(login),
        };
        let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={}", self.path("ca.pem"));
        let config = format!("security.protocol={}\n{trust}\n{identity}\n", login.protocol);
        let (address, config) = (self.address(login.protocol), self.write("java.properties", &config));
        let consume = format!("kafka-console-consumer --topic {topic} --group {topic} --from-beginning");
        vec![
            java_tool(address, &config, &format!("kafka-console-producer --topic {topic}")),
            java_tool(address, &config, &format!("{consume} --max-messages 1")),
        ]
    }
}

fn java_login(Login { mechanism, password, .. }: Login) -> String {
    let module = if mechanism == "PLAIN" { "plain.PlainLoginModule" } else { "scram.ScramLoginModule" };
    let jaas = format!("org.apache.kafka.common.security.{module} required username=alice password=\"{password}\";");
    format!("sasl.mechanism={mechanism}\nsasl.jaas.config={jaas}")
}

/// Returns the command for one of Kafka's tools. `line` is its name and its arguments.
fn java_tool(bootstrap: &str, config: &str, line: &str) -> Command {
    let mut command = with_timeout(&install_client("kafka-tools.sh"));
    command.args(line.split(' ')).args(["--bootstrap-server", bootstrap, "--command-config", config]);
    command
}

/// Checks that a command reports `error` and consumes nothing. Some of Kafka's tools exit with 0 after an error.
fn expect_failure(command: &mut Command, error: &str) {
    let Output { stdout, stderr, .. } = command.stdin(Stdio::null()).output().unwrap();
    let [output, errors] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(errors.contains(error) && output.trim().is_empty(), "{command:?}: {output}{errors}");
}

#[test]
fn kcat_works_over_every_protocol_and_fails_with_a_wrong_password() {
    if is_missing(&["kcat"]) {
        return;
    }
    let node = Node::with_three_listeners();
    node.check_client("kcat", "SASL authentication error", |login, topic| node.kcat_commands(login, topic));
}

mod utilities {
    use super::*;

    #[test]
    fn openssl_verifies_the_generated_certificate_of_a_secure_node() {
        if is_missing(&["openssl"]) {
            return;
        }
        let node = Node::start(TempDir::new().unwrap(), &["PLAINTEXT"], &["--secure".to_owned()]);
        let connect = |address: &str, options: &str| {
            let mut command = with_timeout("openssl");
            command.args(["s_client", "-brief", "-verify_return_error", "-x509_strict", "-connect", address]);
            command.args(["-CAfile", &node.path("data/ca.pem")]).args(options.split(' '));
            command
        };
        let (kafka, host) = (node.address("PLAINTEXT"), loopback_host());
        for (address, option, version) in
            [(kafka, "-tls1_3", "TLSv1.3"), (kafka, "-tls1_2", "TLSv1.2"), (&node.admin, "-tls1_3", "TLSv1.3")]
        {
            let summary = run(&mut connect(address, &format!("{option} -verify_ip {host}")), "").errors;
            assert!(summary.contains(&format!("Protocol version: {version}\n")), "{summary}");
            assert!(summary.contains("Verification: OK"), "{summary}");
        }
        expect_failure(&mut connect(kafka, "-verify_hostname other.example"), "hostname mismatch");
        expect_failure(&mut connect(kafka, "-tls1_1 -cipher DEFAULT@SECLEVEL=0"), "SSL alert number");
    }
}

mod java {
    use super::*;

    #[test]
    fn console_clients_work_over_every_protocol_and_fail_with_a_wrong_password() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let node = Node::with_three_listeners();
        node.check_client("java", "SaslAuthenticationException", |login, topic| node.java_commands(login, topic));
    }

    #[test]
    fn kafka_tools_manage_a_secure_node_with_its_generated_client_properties() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let node = Node::start(TempDir::new().unwrap(), &["PLAINTEXT"], &["--secure".to_owned()]);
        let (bootstrap, admin) = (node.address("PLAINTEXT"), node.path("data/client.properties"));
        let tool = |config: &str, line: &str, input: &str| run(&mut java_tool(bootstrap, config, line), input).output;
        let alice = "kafka-configs --entity-type users --entity-name alice";
        tool(&admin, &format!("{alice} --alter --add-config SCRAM-SHA-512=[iterations=8192,password={PASSWORD}]"), "");
        tool(&admin, &format!("{alice} --alter --add-config producer_byte_rate=1048576"), "");
        // The expected lines are those of Apache Kafka 4.3.1. The tools print them in no fixed order.
        let expect_lines = |line: &str, expected: &[&str]| {
            let output = tool(&admin, line, "");
            let mut lines: Vec<_> = output.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
            lines.sort_unstable();
            assert_eq!(lines, expected, "{line}");
        };
        let quota = "Quota configs for user-principal 'alice' are producer_byte_rate=1048576.0";
        let credential = "SCRAM credential configs for user-principal 'alice' are SCRAM-SHA-512=iterations=8192";
        expect_lines(&format!("{alice} --describe"), &[quota, credential]);
        tool(&admin, "kafka-acls --add --allow-principal User:alice --producer --topic orders", "");
        tool(
            &admin,
            "kafka-acls --remove --force --allow-principal User:alice --operation Describe --topic orders",
            "",
        );
        let acls = [
            "(principal=User:alice, host=*, operation=CREATE, permissionType=ALLOW)",
            "(principal=User:alice, host=*, operation=WRITE, permissionType=ALLOW)",
            "Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name=orders, patternType=LITERAL)`:",
        ];
        expect_lines("kafka-acls --list", &acls);

        // A later line overrides an earlier one, so alice keeps the generated trust store.
        let alice = format!("{}\n{}\n", std::fs::read_to_string(&admin).unwrap(), java_login(LOGINS[2]));
        let alice = node.write("alice.properties", &alice);
        tool(&alice, "kafka-console-producer --topic orders", "first order\n");
        let consume = "kafka-console-consumer --topic orders --partition 0 --offset earliest --max-messages 1";
        assert_eq!(tool(&admin, consume, ""), "first order\n");
        expect_failure(&mut java_tool(bootstrap, &alice, consume), "TopicAuthorizationException");
    }
}

mod python {
    use super::*;

    #[test]
    fn clients_work_over_every_protocol_and_fail_with_a_wrong_password() {
        if is_missing(&["python3"]) {
            return;
        }
        let node = Node::with_three_listeners();
        node.check_program("librdkafka", "_AUTHENTICATION", "python-client.sh", "confluent_kafka_secure.py");
        node.check_program("python", "SaslAuthenticationFailed", "python-client.sh", "kafka_python_secure.py");
    }
}

mod go {
    use super::*;

    #[test]
    fn franz_go_works_over_every_protocol_and_fails_with_a_wrong_password() {
        if is_missing(&["go"]) {
            return;
        }
        Node::with_three_listeners().check_program("go", "SASL_AUTHENTICATION_FAILED", "go-client.sh", "secure");
    }
}

mod node {
    use super::*;

    #[test]
    fn kafkajs_works_over_every_protocol_and_fails_with_a_wrong_password() {
        if is_missing(&["node", "npm"]) {
            return;
        }
        let node = Node::with_three_listeners();
        node.check_program("kafkajs", "KafkaJSSASLAuthenticationError", "node-client.sh", "kafkajs_secure.js");
    }
}
