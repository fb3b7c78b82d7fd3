//! The Rust of the APIs: a module for each, and the table of all.

use super::rust::{Shape, doc, say, structures};
use super::schema::{AnsweredBy, Api, Versions};

/// The Rust module of one API.
pub fn messages(api: &Api) -> String {
    let mut text = format!("// Generated from proto/kafka/{}.wire.\n\nuse super::words::*;\n", api.module());
    for (kind, fields) in [("Request", &api.request), ("Response", &api.response)] {
        let Versions { first, last } = api.scope.versions;
        let doc = format!("{} {}, versions {first}-{last}.", api.name, kind.to_lowercase());
        let name = format!("{}{kind}", api.name);
        Shape { scope: &api.scope, head: head(api, &name), name, fields }.print(&[doc], &mut text);
    }
    let name = &api.name;
    say(&mut text, 0, &format!("\nimpl Request for {name}Request {{\n    type Response = {name}Response;\n}}"));
    structures(&api.scope, &mut text);
    text
}

/// How the codec of a whole message begins.
fn head(api: &Api, name: &str) -> String {
    let mut text = format!("impl Message for {name} {{\n");
    say(&mut text, 1, &format!("const NAME: &'static str = \"{name}\";"));
    say(&mut text, 1, &format!("const API: ApiKey = ApiKey::{};", api.name));
    say(&mut text, 1, &format!("const IS_REQUEST: bool = {};", name.ends_with("Request")));
    text
}

/// The file that gathers all modules.
pub fn modules(apis: &[Api]) -> String {
    let mut text = String::new();
    for api in apis {
        doc(&mut text, 0, &api.doc);
        let module = api.module();
        say(&mut text, 0, &format!("pub mod {module} {{"));
        say(&mut text, 1, &format!("include!(concat!(env!(\"OUT_DIR\"), \"/kafka/{module}.rs\"));\n}}"));
    }
    text
}

/// The table of APIs, as input of a macro `apis!`: whoever includes it says what to make of it.
pub fn table(apis: &[Api]) -> String {
    let mut text = "apis! {\n".to_owned();
    for api in apis {
        doc(&mut text, 1, &api.doc);
        let who = match api.answered_by {
            AnsweredBy::Broker => "Broker",
            AnsweredBy::Leader => "Leader",
            AnsweredBy::Coordinator => "Coordinator",
            AnsweredBy::Controller => "Controller",
        };
        let range = |versions: Versions| format!("{}..={}", versions.first, versions.last);
        let (versions, advertised) = (range(api.scope.versions), range(api.advertised));
        let (name, key, flexible, module) = (&api.name, api.key, api.scope.flexible_from, api.module());
        let entry = format!("{name} = {key}, {versions}, {advertised}, {flexible:?}, {who}, {module}::{name}Request;");
        say(&mut text, 1, &entry);
    }
    text + "}\n"
}
