//! Compares our Avro verdicts and schema texts with those of Java Avro, on generated pairs of related schemas.

use std::collections::BTreeMap;

use dohle::base::rng::Rng;
use dohle::schema::{Budget, Schema, SchemaType};
use serde_json::{Value, json};

use crate::clients::tools::{install_client, run};
use crate::process::with_timeout;
use crate::programs::is_missing;

const PAIRS: usize = 10_000;
const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// Returns a schema. The sides of one seed have the same structure, except for a few mutations.
fn generate(seed: u64, side: u64) -> String {
    let mut generator =
        Generator { mutations: Rng::new(seed + (side << 32)), names: Vec::new(), enclosing: Vec::new() };
    generator.generate_type(Rng::new(seed).next_u64(), "", 0).1.to_string()
}

struct Generator {
    mutations: Rng,
    /// The full names of the types so far, which later types can refer to.
    names: Vec<String>,
    /// The full names of the records whose fields are being generated.
    enclosing: Vec<String>,
}

impl Generator {
    /// Returns a number in `0..end`, which is usually the same on both sides.
    fn choose(&mut self, shared: &mut Rng, end: usize) -> usize {
        let choice = shared.below(end);
        if self.mutations.one_in(16) { self.mutations.below(end) } else { choice }
    }

    /// Returns the name that identifies a type in a union, and the type. Each type has its own seed, so that a
    /// mutation does not change its siblings.
    fn generate_type(&mut self, seed: u64, namespace: &str, depth: usize) -> (String, Value) {
        let shared = &mut Rng::new(seed);
        let kinds = [0..7, 0..12, 2..12, 5..12][depth].clone();
        let (label, mut schema) = match kinds.start + self.choose(shared, kinds.len()) {
            0..=2 => self.generate_named_type("record", shared, namespace, depth),
            3 => {
                let seeds: Vec<_> = (0..4).map(|_| shared.next_u64()).collect();
                let mut branches = BTreeMap::new();
                for &seed in &seeds[..=self.choose(shared, 4)] {
                    let known = self.names.len();
                    let (label, branch) = self.generate_type(seed, namespace, depth + 1);
                    if branch.is_array() || branches.contains_key(&label) {
                        self.names.truncate(known);
                    } else {
                        branches.insert(label, (branches.len(), branch));
                    }
                }
                let mut branches: Vec<_> = branches.into_values().collect();
                branches.sort_by_key(|(position, _)| *position);
                return (String::new(), branches.into_iter().map(|(_, branch)| branch).collect());
            }
            4 => {
                let (kind, key) = [("array", "items"), ("map", "values")][self.choose(shared, 2)];
                (
                    kind.to_owned(),
                    json!({"type": kind, key: self.generate_type(shared.next_u64(), namespace, depth + 1).1}),
                )
            }
            5 => self.generate_named_type("enum", shared, namespace, depth),
            6 => self.generate_named_type("fixed", shared, namespace, depth),
            7 | 8 if !self.names.is_empty() => {
                let name = &self.names[shared.below(self.names.len())];
                // From inside a namespace, Java Avro 1.12.2 cannot refer to an enclosing record that has none.
                let is_hidden = !namespace.is_empty() && !name.contains('.') && self.enclosing.contains(name);
                let name = if is_hidden { "null" } else { name };
                return (name.to_owned(), json!(name));
            }
            _ => {
                let name = PRIMITIVES[self.choose(shared, PRIMITIVES.len())];
                (name.to_owned(), json!({"type": name}))
            }
        };
        self.decorate(&mut schema);
        (label, schema)
    }

    fn generate_named_type(&mut self, kind: &str, shared: &mut Rng, enclosing: &str, depth: usize) -> (String, Value) {
        let (number, letter) = (shared.below(1_000_000), ["A", "B"][self.choose(shared, 2)]);
        let namespace = [enclosing, enclosing, "", "a", "a.b"][self.choose(shared, 5)];
        let name = format!("{letter}{number}");
        let full_name = if namespace.is_empty() { name.clone() } else { format!("{namespace}.{name}") };
        self.names.push(full_name.clone());
        let mut schema = match self.mutations.below(3) {
            0 if namespace == enclosing => json!({"type": kind, "name": name}),
            1 => json!({"type": kind, "name": format!("{namespace}.{name}"), "namespace": "ignored"}),
            _ => json!({"type": kind, "name": name, "namespace": namespace}),
        };
        if self.mutations.one_in(2) {
            let prefix = ["", "", ".", "a."][self.mutations.below(4)];
            schema["aliases"] = json!([format!("{prefix}B{number}"), format!("{prefix}A{number}")]);
        }
        match kind {
            "fixed" => schema["size"] = json!(self.choose(shared, 4)),
            "enum" => {
                schema["symbols"] = json!(["W", "X", "Y", "Z"][..=self.choose(shared, 4)]);
                if self.mutations.one_in(4) {
                    schema["default"] = json!("W");
                }
            }
            _ => {
                let count = 1 + self.choose(shared, 4);
                self.enclosing.push(full_name.clone());
                schema["fields"] =
                    (0..count).map(|index| self.generate_field(index, shared, namespace, depth)).collect();
                self.enclosing.pop();
            }
        }
        (full_name, schema)
    }

    fn generate_field(&mut self, index: usize, shared: &mut Rng, namespace: &str, depth: usize) -> Value {
        let names = [format!("f{index}"), format!("g{index}")];
        let choice = self.choose(shared, 2);
        let schema = self.generate_type(shared.next_u64(), namespace, depth + 1).1;
        let mut field = json!({"name": names[choice], "type": schema});
        for (key, value) in [
            ("aliases", json!([names[1 - choice], "unused"])),
            ("default", [json!(null), json!(1), json!("2.50"), json!("NaN")][self.mutations.below(4)].clone()),
            ("order", json!(["ascending", "DESCENDING", "ignore"][self.mutations.below(3)])),
        ] {
            if self.mutations.one_in(3) {
                field[key] = value;
            }
        }
        self.decorate(&mut field);
        field
    }

    /// Sometimes adds an attribute that affects only the text.
    fn decorate(&mut self, object: &mut Value) {
        match self.mutations.below(16) {
            0 => object["doc"] = json!("a \"b\" \\ // \n\u{1f}"),
            1 => object["logicalType"] = json!("date"),
            2 => object["custom"] = json!({"a": [null, true, -3, 5_000_000_000_u64], "b": "c"}),
            3 => object["number"] = json!([0.0, 0.001, -0.00025, 1e7, 1234567.5, 1.5e20][self.mutations.below(6)]),
            _ => {}
        }
    }
}

#[test]
fn a_type_in_a_namespace_can_refer_to_an_enclosing_record_without_one() {
    let inner = json!({"type": "record", "name": "a.Inner", "fields": [{"name": "g", "type": ["null", "Outer"]}]});
    let outer = json!({"type": "record", "name": "Outer", "fields": [{"name": "f", "type": inner}]});
    let schema = Schema::parse(SchemaType::Avro, &outer.to_string(), &[], &mut Budget::default()).unwrap();
    assert!(schema.print(false).contains(r#"["null","Outer"]"#), "{}", schema.print(false));
}

mod java {
    use super::*;

    #[test]
    fn avro_verdicts_and_texts_agree_with_java() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let pairs: Vec<_> = (0..PAIRS as u64).map(|seed| [1, 2].map(|side| generate(seed, side))).collect();
        let input: String = pairs.iter().map(|[reader, writer]| format!("{reader}\t{writer}\n")).collect();
        let output = run(&mut with_timeout(&install_client("avro-oracle.sh")), &input).output;
        assert_eq!(output.lines().count(), PAIRS);
        let mut counts = BTreeMap::<_, usize>::new();
        for (texts, expected) in pairs.iter().zip(output.lines()) {
            let [reader, writer] = texts
                .each_ref()
                .map(|text| Schema::parse(SchemaType::Avro, text, &[], &mut Budget::default()).expect(text));
            let reasons = reader.check_reads(&writer, &mut Budget::default()).unwrap();
            let verdict = reasons.first().map_or("COMPATIBLE", |reason| reason.rule);
            assert_eq!(format!("{}\t{verdict}", reader.print(false)), expected, "\n{}\n{}", texts[0], texts[1]);
            *counts.entry(verdict).or_default() += 1;
        }
        println!("{counts:?}");
        assert!((PAIRS / 4..PAIRS * 3 / 4).contains(&counts["COMPATIBLE"]), "{counts:?}");
        assert!(counts.len() == 7 && counts.values().all(|&count| count >= 50), "each rule must occur: {counts:?}");
    }
}
