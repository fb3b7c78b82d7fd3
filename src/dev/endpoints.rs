//! The addresses that `dohle dev` reports: as text, as JSON, and as the environment of a command.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use serde::Serialize;

use super::cluster::NodePlan;
use crate::cli_core::console::Output;
use crate::config::key;

/// The field names are those of the JSON output.
#[derive(Serialize)]
pub(super) struct Endpoints {
    bootstrap_servers: String,
    schema_registry_url: String,
    /// The address of the console, unless it is switched off.
    console_url: Option<String>,
    pub(super) admin: String,
    data_dir: String,
}

impl Endpoints {
    /// Collects the addresses of `plans`, which must not be empty.
    pub(super) fn new(plans: &[NodePlan], data_dir: &Path) -> Self {
        let kafka = |plan: &NodePlan| plan.advertised.clone().unwrap_or_else(|| connectable(plan.addresses.kafka));
        let brokers: Vec<String> = plans.iter().map(kafka).collect();
        let first = &plans[0];
        let admin = connectable(first.addresses.admin);
        let has_console = first.config.settings.boolean(key!("dohle.console.enable"));
        Self {
            bootstrap_servers: brokers.join(","),
            schema_registry_url: format!("http://{}", connectable(first.addresses.registry)),
            console_url: has_console.then(|| format!("http://{admin}/")),
            admin,
            data_dir: data_dir.display().to_string(),
        }
    }

    /// Formats the addresses, without a final newline. The JSON form is one line.
    pub(super) fn render(&self, output: Output) -> String {
        if output == Output::Json {
            return serde_json::to_string(self).expect("a struct of strings should be valid JSON");
        }
        let lines = [
            "Dohle is ready.".to_owned(),
            format!("  bootstrap servers  {}", self.bootstrap_servers),
            format!("  schema registry    {}", self.schema_registry_url),
            format!("  console            {}", self.console_url.as_deref().unwrap_or("off")),
            format!("  admin              {}", self.admin),
            format!("  data               {}", self.data_dir),
        ];
        lines.join("\n")
    }

    /// Returns the changes to a command's environment. A variable without a value is removed.
    pub(super) fn variables(&self) -> [(&str, Option<&str>); 4] {
        [
            ("KAFKA_BOOTSTRAP_SERVERS", Some(self.bootstrap_servers.as_str())),
            ("SCHEMA_REGISTRY_URL", Some(self.schema_registry_url.as_str())),
            ("DOHLE_ADMIN", Some(self.admin.as_str())),
            // These credentials belong to the cluster that DOHLE_ADMIN named before.
            ("DOHLE_COMMAND_CONFIG", None),
        ]
    }
}

/// Returns the address at which a process on this machine reaches a bound address.
fn connectable(bound: SocketAddr) -> String {
    let ip = if bound.ip().is_unspecified() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { bound.ip() };
    SocketAddr::new(ip, bound.port()).to_string()
}
