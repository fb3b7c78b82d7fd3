//! Tests of the schema registry with unmodified clients. Their scripts are in `tests/clients`.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::clients::tools::{install_client, run};
use crate::cluster::{Cluster, free_address};
use crate::process::{http_get, with_timeout};
use crate::programs::is_missing;

/// Starts one node, and returns it with the address of its registry.
fn start_node() -> (Cluster, String) {
    let address = free_address();
    (Cluster::start(1, &[&format!("dohle.schema.registry.listen={address}")]), address)
}

/// Runs a client with the registry's URL as its last argument, and asserts that it prints `expected`.
fn run_client(script: &str, arguments: &[&str], address: &str, expected: &str) {
    let result = run(with_timeout(&install_client(script)).args(arguments).arg(format!("http://{address}")), "");
    assert!(result.output.contains(expected), "{}{}", result.output, result.errors);
}

mod python {
    use super::*;

    #[test]
    fn httpie_registers_and_lists_a_schema_as_in_the_course_notes() {
        if is_missing(&["python3"]) {
            return;
        }
        let script = install_client("python-client.sh");
        let (_cluster, address) = start_node();
        // Without a terminal, HTTPie would send its standard input as the body. It would also look for updates.
        let config_dir = TempDir::new().unwrap();
        let config = json!({"default_options": ["--ignore-stdin"], "disable_update_warnings": true});
        std::fs::write(config_dir.path().join("config.json"), config.to_string()).unwrap();
        let http = |arguments: &str| -> Value {
            let mut command = with_timeout(&script);
            command.env("HTTPIE_CONFIG_DIR", config_dir.path()).args(["http", "-v"]);
            let output = run(command.args(arguments.replace(":8081", &address).split(' ')), "").output;
            let (_, response) = output.split_once("HTTP/1.1 200 OK").unwrap_or_else(|| panic!("{output}"));
            let (headers, body) = response.split_once("\r\n\r\n").unwrap();
            assert!(headers.contains("application/vnd.schemaregistry.v1+json"), "{headers}");
            serde_json::from_str(body).unwrap()
        };

        let accept = "Accept:application/vnd.schemaregistry.v1+json";
        let registered =
            http(&format!(r#"POST :8081/subjects/ExampleSchema/versions {accept} schema={{"type":"string"}}"#));
        assert_eq!(registered["id"], 1);
        assert_eq!(http(&format!(":8081/subjects {accept}")), json!(["ExampleSchema"]));
        assert_eq!(http(&format!(":8081/subjects/ExampleSchema/versions {accept}")), json!([1]));
        let version = http(&format!(":8081/subjects/ExampleSchema/versions/1 {accept}"));
        let fields = ["subject", "version", "id", "schema"].map(|name| &version[name]);
        assert_eq!(json!(fields), json!(["ExampleSchema", 1, 1, r#""string""#]));
    }

    #[test]
    fn confluent_kafka_python_serializes_all_formats_through_topics() {
        if is_missing(&["python3"]) {
            return;
        }
        let (cluster, address) = start_node();
        run_client("python-client.sh", &["confluent_kafka_schemas.py", &cluster.bootstrap()], &address, "all is well");
    }
}

mod go {
    use super::*;

    #[test]
    fn confluent_kafka_go_passes_its_own_client_test() {
        if is_missing(&["go"]) {
            return;
        }
        let (_cluster, address) = start_node();
        run_client("confluent-go-suite.sh", &[], &address, "--- PASS: TestClient");
        // The suite uses a mock if it finds no URL. This setting shows that it used the node.
        assert_eq!(http_get(&address, "/config").unwrap().1["compatibilityLevel"], "NONE");
    }

    #[test]
    fn franz_go_passes_its_scenario() {
        if is_missing(&["go"]) {
            return;
        }
        let (_cluster, address) = start_node();
        run_client("go-client.sh", &["schemas"], &address, "all is well");
    }
}

mod node {
    use super::*;

    #[test]
    fn kafkajs_encodes_and_decodes_all_formats() {
        if is_missing(&["node", "npm"]) {
            return;
        }
        let (_cluster, address) = start_node();
        run_client("node-client.sh", &["kafkajs_schemas.js"], &address, "all is well");
    }
}
