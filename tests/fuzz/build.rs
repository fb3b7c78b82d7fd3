//! Generates the `match` that maps each API key to its request type, so that new APIs are fuzzed automatically.

mod schemas;

use std::{env, fs};

// The main crate's build.rs explains this line.
const _: Option<&str> = option_env!("CHECKOUT_PATH");

fn main() {
    println!("cargo:rerun-if-changed=../../proto/kafka");
    let mut code = "match header.api {\n".to_owned();
    for api in schemas::load() {
        let (name, module) = (&api.name, api.module());
        code += &format!("    ApiKey::{name} => check::<messages::{module}::{name}Request>(&header, body),\n");
    }
    fs::write(env::var("OUT_DIR").unwrap() + "/dispatch.rs", code + "}\n").unwrap();
}
