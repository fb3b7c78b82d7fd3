//! Generates Rust code for the Kafka APIs: one module per API, and a table that lists them all.

use super::rust::{StructGen, doc, emit, structures};
use super::schema::{Api, ServedBy, Versions};

/// Generates the module with the request and response of one API.
pub fn messages(api: &Api) -> String {
    let mut text = format!("// Generated from proto/kafka/{}.wire.\n\nuse super::words::*;\n", api.module());
    for (kind, fields) in [("Request", &api.request), ("Response", &api.response)] {
        let Versions { first, last } = api.scope.versions;
        let doc = format!("{} {}, versions {first}-{last}.", api.name, kind.to_lowercase());
        let name = format!("{}{kind}", api.name);
        StructGen { scope: &api.scope, head: impl_header(api, &name), name, fields }.print(&[doc], &mut text);
    }
    let name = &api.name;
    emit(&mut text, 0, &format!("\nimpl Request for {name}Request {{\n    type Response = {name}Response;\n}}"));
    structures(&api.scope, &mut text);
    text
}

/// Generates the opening of a message's `impl Message` block, including its constants.
fn impl_header(api: &Api, name: &str) -> String {
    let mut text = format!("impl Message for {name} {{\n");
    emit(&mut text, 1, &format!("const NAME: &'static str = \"{name}\";"));
    emit(&mut text, 1, &format!("const API: ApiKey = ApiKey::{};", api.name));
    emit(&mut text, 1, &format!("const IS_REQUEST: bool = {};", name.ends_with("Request")));
    text
}

/// Generates the file that declares the module of every API.
pub fn modules(apis: &[Api]) -> String {
    let mut text = String::new();
    for api in apis {
        doc(&mut text, 0, &api.doc);
        let module = api.module();
        emit(&mut text, 0, &format!("pub mod {module} {{"));
        emit(&mut text, 1, &format!("include!(concat!(env!(\"OUT_DIR\"), \"/kafka/{module}.rs\"));\n}}"));
    }
    text
}

/// Generates the list of all Kafka APIs as a call to the `apis!` macro. The file that includes the generated code must
/// define that macro.
pub fn table(apis: &[Api]) -> String {
    let mut text = "apis! {\n".to_owned();
    for api in apis {
        doc(&mut text, 1, &api.doc);
        let role = match api.served_by {
            ServedBy::Broker => "Broker",
            ServedBy::Leader => "Leader",
            ServedBy::Coordinator => "Coordinator",
            ServedBy::Controller => "Controller",
        };
        let range = |versions: Versions| format!("{}..={}", versions.first, versions.last);
        let versions = range(api.scope.versions);
        let advertised = range(api.advertised);
        let name = &api.name;
        let key = api.key;
        let flexible = api.scope.flexible_from;
        let module = api.module();
        let entry = format!("{name} = {key}, {versions}, {advertised}, {flexible:?}, {role}, {module}::{name}Request;");
        emit(&mut text, 1, &entry);
    }
    text + "}\n"
}
