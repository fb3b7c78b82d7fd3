//! Tests of Avro's logical types and of the node's encoder, through `dohle topic produce|consume`.

use crate::clients::tools::{install_client, run};
use crate::cluster::{Cluster, free_address};
use crate::process::with_timeout;
use crate::programs::is_missing;
use crate::security::commands::shell;

/// Starts one node with the topic `payments`, and returns it with the address of its registry.
fn start() -> (Cluster, String) {
    let address = free_address();
    let cluster = Cluster::start(1, &[&format!("dohle.schema.registry.listen={address}")]);
    shell(&cluster, 1, "dohle topic create payments --partitions 1").ok();
    (cluster, address)
}

#[test]
fn the_node_encodes_and_searches_decimals_with_the_callers_permissions() {
    let (cluster, _) = start();
    let sh = |script: &str| shell(&cluster, 1, script);
    sh(r#"money='{"type":"bytes","logicalType":"decimal","precision":10,"scale":2}'
        note="\"type\":\"string\",\"default\":\"$(head -c 100000 /dev/zero | tr '\0' x)\""
        record() { echo "{\"type\":\"record\",\"name\":\"R\",\"fields\":[{\"name\":\"a\",$1}]}"; }
        record "\"type\":$money" | dohle schema register money -t avro
        record "$note" | dohle schema register note -t avro
        echo '"string"' | dohle schema register name -t avro"#)
    .ok();

    let produce = r#"dohle topic produce payments --value-schema money --key '"ada"' --key-schema name"#;
    let outcome = sh(&format!(r#"printf '%s\n' '{{"a":"19.99"}}' '{{"a":"5"}}' '{{"a":"0.001"}}' | {produce}"#));
    outcome.assert_fails(2, "line 3: the value does not match schema 1: at field 'a', the decimal has more digits");
    assert_eq!(sh("dohle topic consume payments --key ada").ok(), "{\"a\":\"19.99\"}\n{\"a\":\"5.00\"}\n");
    assert_eq!(sh("dohle topic consume payments --search 19.9 --print offset").ok(), "0\n");
    assert_eq!(sh("dohle topic consume payments --search 19.9 --raw").ok(), "");

    // The default makes these records too large for one call, so the command must send the rest again.
    let many = "for n in $(seq 30); do echo '{}'; done >lines; dohle topic produce payments --value-schema note <lines";
    assert_eq!(sh(many).ok(), "wrote 30 records to payments\n");
    assert_eq!(sh("dohle topic consume payments --raw --offset -1 --print offset").ok(), "31\n");

    sh("dohle cluster secure --enforce-acls --force; dohle user create bob --client-properties bob
        dohle acl grant bob --producer --topic payments")
    .ok();
    let as_bob = "DOHLE_DATA_DIR=elsewhere dohle topic produce payments --value-schema money --command-config bob";
    sh(as_bob).assert_fails(1, "ACLs of the topic T");
}

mod python {
    use super::*;

    #[test]
    fn logical_types_agree_with_confluent_kafka_python() {
        if is_missing(&["python3"]) {
            return;
        }
        let script = install_client("python-client.sh");
        let (cluster, address) = start();
        let python = |mode: &str| {
            let arguments = [mode.to_owned(), cluster.bootstrap(), format!("http://{address}")];
            run(with_timeout(&script).arg("confluent_kafka_logical_types.py").args(arguments), "").output
        };
        python("write");

        // Python writes -1.28 with one byte more than necessary.
        let expected = concat!(
            r#"{"amount":"19.99","padded":{"decimal":"-1.28","size":2},"#,
            r#""wide":"-1234567890123456789012345678.0123456789","refund":{"bytes":"-0.05"},"#,
            r#""parts":{"tax":["0.0000000001"]},"id":"123e4567-e89b-12d3-a456-426614174000","day":"1969-07-20","#,
            r#""time_ms":"12:30:05.250","time_us":"23:59:59.999999","at_ms":"2024-02-29T12:30:05.250Z","#,
            r#""at_us":"1969-12-31T23:59:59.999999Z","local_ms":"2024-02-29T12:30:05.250","#,
            r#""local_us":"2024-02-29T12:30:05.000001"}"#,
            "\n"
        );
        assert_eq!(shell(&cluster, 1, "dohle topic consume payments >printed; cat printed").ok(), expected);
        shell(&cluster, 1, "dohle topic produce payments --value-schema payments-value <printed").ok();
        assert_eq!(python("check"), "checked 2 records\n");
    }
}
