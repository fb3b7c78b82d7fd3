//! Builds requests for the routes in the schema registry's table.
//!
//! The table does not describe queries and bodies, so every route gets all parameters and fields that it might read.

use dohle::coordinator::registry::{self, encode_path_segment};
use serde_json::{Map, Value, json};

use super::filler::Filler;
use super::node::{LockedNode, SUBJECT, User};
use super::{Operation, Outcome, Reply, Request};

const MAX_SUBJECT_BYTES: usize = 1024;

/// The length of a string in a URL that stays within the limit on headers after percent-encoding.
const MAX_URL_TEXT_BYTES: usize = 5_000;

/// A length just below the limit on a schema.
const MAX_BODY_TEXT_BYTES: usize = 500_000;

pub struct Route {
    name: String,
    method: &'static str,
    pattern: &'static str,
    schema_type: &'static str,
}

pub fn operations() -> Vec<Route> {
    let mut operations = Vec::new();
    for (method, pattern) in registry::Request::endpoints() {
        for schema_type in ["AVRO", "JSON", "PROTOBUF"] {
            operations.push(Route { name: format!("{method} /{pattern}"), method, pattern, schema_type });
        }
    }
    operations
}

impl Operation for Route {
    fn name(&self) -> &str {
        &self.name
    }

    fn encode(&self, filler: &mut Filler<'_>) -> Request {
        let segments: Vec<String> = self.pattern.split('/').map(|segment| self.segment(filler, segment)).collect();
        let target = format!("/{}?{}", segments.join("/"), self.query(filler));
        let body = match (self.method, self.pattern.split('/').next().unwrap()) {
            ("GET" | "DELETE", _) => return Request { target, body: Vec::new() },
            (_, "config") => config(filler),
            (_, "mode") => json!({ "mode": text(filler, "mode", "READWRITE") }),
            _ => self.schema_message(filler),
        };
        Request { target, body: body.to_string().into_bytes() }
    }

    fn send(&self, node: &mut LockedNode, user: User, request: &Request) -> Reply {
        let Some(response) = node.call_registry(user, self.method, request) else { return Reply::CLOSED };
        let outcome = match response.status {
            200 => return Reply { outcome: Outcome::Accepted, longest_error_bytes: 0 },
            403 => Outcome::Denied,
            _ => Outcome::Rejected,
        };
        let error: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        Reply { outcome, longest_error_bytes: error["message"].as_str().map_or(response.body.len(), str::len) }
    }
}

impl Route {
    fn segment(&self, filler: &mut Filler<'_>, segment: &str) -> String {
        let (valid, limit) = match segment {
            "{schema}" => return "schema".to_owned(),
            // A subject's versions must all have the same type.
            "{subject}" if self.schema_type != "AVRO" => (format!("app-{}-value", self.schema_type), MAX_SUBJECT_BYTES),
            "{subject}" => (SUBJECT.to_owned(), MAX_SUBJECT_BYTES),
            "{version}" => ("latest".to_owned(), MAX_URL_TEXT_BYTES),
            _ if segment.starts_with('{') => ("1".to_owned(), MAX_URL_TEXT_BYTES),
            _ => return segment.to_owned(),
        };
        encode_path_segment(&filler.pad(segment, valid, limit))
    }

    fn query(&self, filler: &mut Filler<'_>) -> String {
        let mut parameters = vec!["verbose=true&normalize=true".to_owned()];
        if self.method != "GET" {
            return parameters.concat();
        }
        let parameter = |filler: &mut Filler<'_>, name: &str, path: &str| {
            format!("{name}={}", encode_path_segment(&filler.pad(path, SUBJECT.to_owned(), MAX_URL_TEXT_BYTES)))
        };
        for name in ["subject", "subjectPrefix", "after", "format"] {
            if filler.reaches(name) {
                parameters.push(parameter(filler, name, name));
            }
        }
        if self.pattern.ends_with("metadata") {
            parameters.extend(filler.list("pairs", |filler, _| {
                [parameter(filler, "key", "pairs[].key"), parameter(filler, "value", "pairs[].value")].join("&")
            }));
        }
        parameters.join("&")
    }

    fn schema_message(&self, filler: &mut Filler<'_>) -> Value {
        let references = filler.list("references", |filler, _| {
            let name = text(filler, "references[].name", "Other");
            json!({ "name": name, "subject": text(filler, "references[].subject", SUBJECT), "version": -1 })
        });
        let mut message = json!({
            "schemaType": text(filler, "schemaType", self.schema_type),
            "schema": self.schema(filler),
            "references": references,
        });
        add_optional_fields(filler, &mut message, &["subject", "guid"], &["metadata", "ruleSet"]);
        message
    }

    /// Returns a schema with a name, a comment and a list of optional fields. The paths start with the type, so that
    /// each type counts as having its own fields.
    fn schema(&self, filler: &mut Filler<'_>) -> String {
        let schema_type = self.schema_type;
        let name = text(filler, &format!("{schema_type}.name"), "Order");
        let comment = text(filler, &format!("{schema_type}.comment"), "comment");
        let fields = filler.list(&format!("{schema_type}.fields"), |filler, path| text(filler, path, "field"));
        match schema_type {
            "AVRO" => {
                let field = |name: &String| json!({ "name": name, "type": "long", "default": 0 });
                let fields: Vec<Value> = fields.iter().map(field).collect();
                json!({ "type": "record", "name": name, "doc": comment, "fields": fields }).to_string()
            }
            "JSON" => {
                let properties: Map<_, _> = fields.into_iter().map(|name| (name, json!({}))).collect();
                json!({ "title": name, "description": comment, "properties": properties }).to_string()
            }
            _ => {
                let fields = fields.iter().zip(20_000..).map(|(name, number)| format!("int64 {name} = {number};"));
                format!("syntax = \"proto3\"; /* {comment} */ message {name} {{ {} }}", fields.collect::<String>())
            }
        }
    }
}

fn config(filler: &mut Filler<'_>) -> Value {
    let mut config = json!({ "compatibility": text(filler, "compatibility", "BACKWARD") });
    let objects = ["defaultMetadata", "overrideMetadata", "defaultRuleSet", "overrideRuleSet"];
    add_optional_fields(filler, &mut config, &["alias", "compatibilityGroup"], &objects);
    config
}

/// Adds those of the given strings and objects that the request fills.
fn add_optional_fields(filler: &mut Filler<'_>, body: &mut Value, strings: &[&str], objects: &[&str]) {
    for &name in strings {
        if filler.reaches(name) {
            body[name] = text(filler, name, SUBJECT).into();
        }
    }
    for &name in objects {
        if filler.reaches(name) {
            let properties = filler.list(name, |filler, path| (text(filler, path, "key"), Value::from("value")));
            body[name] = json!({ "properties": Map::from_iter(properties) });
        }
    }
}

fn text(filler: &mut Filler<'_>, path: &str, valid: &str) -> String {
    let distinct = if filler.index == 0 { valid.to_owned() } else { format!("{valid}_{}", filler.index) };
    filler.pad(path, distinct, MAX_BODY_TEXT_BYTES)
}
