//! Parses the text of an Avro schema.
//!
//! Every schema in an existing `_schemas` topic must parse, so two of Java's checks are left out. Defaults of fields
//! are not validated, and namespaces can contain any character, as they could before Avro 1.12. Confluent Cloud has the
//! same defaults. Confluent Platform applies both checks to new schemas since version 8.0.3.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Number;

use super::logical::LogicalType;
use super::{
    AvroSchema, Enum, Field, Kind, NO_NAMESPACE, Name, NamespaceId, Properties, Record, Type, TypeId, abbreviate,
    descend,
};
use crate::schema::json::Json;
use crate::schema::{Budget, Dependency, SchemaError};

const TYPE_KEYS: [&str; 10] =
    ["type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size"];
const FIELD_KEYS: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];

impl AvroSchema {
    pub(in crate::schema) fn parse(
        text: &str,
        dependencies: &[Dependency<'_>],
        budget: &mut Budget,
    ) -> Result<Self, SchemaError> {
        let mut parser = Parser {
            schema: Self { types: Vec::new(), namespaces: vec![String::new()], root: 0, first_own_type: 0 },
            namespace_ids: BTreeMap::from([(String::new(), NO_NAMESPACE)]),
            named_types: BTreeMap::new(),
            undefined: BTreeSet::new(),
            budget,
        };
        for Dependency { name, text } in dependencies {
            parser.parse_text(text).map_err(|error| SchemaError(format!("in the reference '{name}': {error}")))?;
        }
        parser.schema.first_own_type = parser.schema.types.len();
        parser.schema.root = parser.parse_text(text)?;
        parser.schema.types.shrink_to_fit();

        // The printed text can be longer and deeper than the original, and the registry must be able to parse it again.
        let printed = parser.schema.try_print(false)?;
        parser.budget.spend(printed.len() / 8)?;
        Json::parse(&printed)?;
        Ok(parser.schema)
    }
}

struct Parser<'a> {
    schema: AvroSchema,
    namespace_ids: BTreeMap<String, NamespaceId>,
    named_types: BTreeMap<Name, TypeId>,
    /// The forward references, which are named types that have been used but not yet defined. Each must be defined
    /// before the end of the schema text that uses it.
    undefined: BTreeSet<TypeId>,
    budget: &'a mut Budget,
}

impl Parser<'_> {
    fn parse_text(&mut self, text: &str) -> Result<TypeId, SchemaError> {
        let root = self.parse_type(&Json::parse(&strip_comments(text))?, NO_NAMESPACE, 0)?;
        match self.undefined.first() {
            Some(&id) => Err(invalid("undefined type", &self.schema.describe(id))),
            None => Ok(root),
        }
    }

    fn parse_type(&mut self, json: &Json, namespace: NamespaceId, depth: usize) -> Result<TypeId, SchemaError> {
        let depth = descend(depth)?;

        // A few bytes of text can add an entry to the table of types.
        self.budget.spend_on_memory(size_of::<Type>())?;
        let keyword = match json {
            Json::String(keyword) => keyword,
            Json::Object(_) => required_text(json, "type")?,
            Json::Array(branches) => return self.parse_union(branches, namespace, depth),
            _ => return Err(invalid("expected a type, but found", &json.to_string())),
        };
        let kind = match (json, keyword) {
            (Json::Object(_), "record" | "error" | "enum" | "fixed") => {
                return self.parse_named_type(json, keyword, namespace, depth);
            }
            (Json::Object(_), "array") => Kind::Array(self.parse_type(required(json, "items")?, namespace, depth)?),
            (Json::Object(_), "map") => Kind::Map(self.parse_type(required(json, "values")?, namespace, depth)?),
            _ => match Kind::primitive(keyword) {
                Some(kind) => kind,
                None => return Ok(self.resolve(keyword, namespace)),
            },
        };
        let properties = properties(json, &TYPE_KEYS);
        let logical = LogicalType::find(&kind, &properties);
        Ok(self.add(Type { kind, properties, logical, ..Type::default() }))
    }

    fn parse_union(&mut self, items: &[Json], namespace: NamespaceId, depth: usize) -> Result<TypeId, SchemaError> {
        let mut branches = Vec::new();
        let mut seen = BTreeSet::new();
        for item in items {
            let id = self.parse_type(item, namespace, depth)?;
            let Type { kind, name, .. } = &self.schema.types[id];
            if matches!(kind, Kind::Union(_)) {
                return Err(SchemaError("a union cannot directly contain another union".to_owned()));
            }
            if !seen.insert(if name.is_some() { (Some(id), "") } else { (None, kind.keyword()) }) {
                return Err(invalid("duplicate union branch", &self.schema.describe(id)));
            }
            branches.push(id);
        }
        Ok(self.add(Type { kind: Kind::Union(branches), ..Type::default() }))
    }

    fn parse_named_type(
        &mut self,
        json: &Json,
        keyword: &str,
        enclosing: NamespaceId,
        depth: usize,
    ) -> Result<TypeId, SchemaError> {
        let namespace = optional_text(json, "namespace").map_or(enclosing, |text| self.intern(text));
        let name = self.parse_name(required_text(json, "name")?, namespace);
        check_name(&name.simple)?;
        if name.namespace == NO_NAMESPACE && Kind::primitive(&name.simple).is_some() {
            return Err(invalid("a type cannot have the name of the primitive type", &name.simple));
        }
        let id = self.declare(name.clone());
        let is_new = self.undefined.remove(&id);
        let kind = match keyword {
            "enum" => parse_enum(json)?,
            "fixed" => parse_fixed(json)?,
            _ => self.parse_record(json, name.namespace, depth)?,
        };
        if !is_new {
            // Java allows a repeated definition of an enum or a fixed type without properties, and keeps the first.
            let first = &self.schema.types[id];
            let is_repeat = first.kind == kind && first.properties.is_empty() && !matches!(kind, Kind::Record(_));
            return if is_repeat { Ok(id) } else { Err(invalid("duplicate type", &self.schema.describe(id))) };
        }
        let aliases: Vec<_> = aliases(json)?.iter().map(|alias| self.parse_name(alias, name.namespace)).collect();
        aliases.iter().try_for_each(|alias| check_name(&alias.simple))?;
        let mut properties = properties(json, &TYPE_KEYS);
        properties.retain(|(key, _)| keyword != "enum" || key != "default");
        let doc = optional_text(json, "doc").map(str::to_owned);
        let logical = LogicalType::find(&kind, &properties);
        self.schema.types[id] = Type { kind, name: Some(name), aliases, doc, properties, logical };
        Ok(id)
    }

    fn parse_record(&mut self, json: &Json, namespace: NamespaceId, depth: usize) -> Result<Kind, SchemaError> {
        let mut fields = Vec::new();
        for field in required_array(json, "fields")? {
            let name = required_text(field, "name")?;
            let in_field = |error| SchemaError(format!("in field '{}': {error}", abbreviate(name)));
            fields.push(self.parse_field(field, name, namespace, depth).map_err(in_field)?);
        }
        let positions = index_names(fields.iter().map(|field| &field.name), "duplicate field")?;
        Ok(Kind::Record(Record { fields, positions, is_error: optional_text(json, "type") == Some("error") }))
    }

    fn parse_field(
        &mut self,
        json: &Json,
        name: &str,
        namespace: NamespaceId,
        depth: usize,
    ) -> Result<Field, SchemaError> {
        let type_id = self.parse_type(required(json, "type")?, namespace, depth)?;
        let order = json.get("order").map(|order| order.as_str().unwrap_or_default().to_ascii_lowercase());
        let order = order.filter(|order| order != "ascending");
        if let Some(order) = order.as_deref().filter(|order| !["descending", "ignore"].contains(order)) {
            return Err(invalid("invalid sort order", order));
        }
        let default = match (&self.schema.types[type_id].kind, json.get("default")) {
            (Kind::Float | Kind::Double, Some(Json::String(text))) => Some(parse_quoted_number(text)?),
            (_, default) => default.cloned(),
        };
        let doc = optional_text(json, "doc").map(str::to_owned);
        let properties = properties(json, &FIELD_KEYS);
        Ok(Field { name: name.to_owned(), type_id, doc, default, order, aliases: aliases(json)?, properties })
    }

    /// Returns the type that a name refers to. A simple name can also refer to a type without a namespace.
    fn resolve(&mut self, text: &str, namespace: NamespaceId) -> TypeId {
        let names = [namespace, NO_NAMESPACE].map(|namespace| self.parse_name(text, namespace));
        let defined =
            names.iter().filter_map(|name| self.named_types.get(name)).find(|id| !self.undefined.contains(id));
        defined.copied().unwrap_or_else(|| self.declare(names[0].clone()))
    }

    /// Returns the id of a named type, and reserves one if the name is new.
    fn declare(&mut self, name: Name) -> TypeId {
        *self.named_types.entry(name).or_insert_with_key(|name| {
            let id = self.schema.types.len();
            self.schema.types.push(Type { name: Some(name.clone()), ..Type::default() });
            self.undefined.insert(id);
            id
        })
    }

    fn parse_name(&mut self, text: &str, namespace: NamespaceId) -> Name {
        match text.rsplit_once('.') {
            Some((namespace, simple)) => Name { namespace: self.intern(namespace), simple: simple.to_owned() },
            None => Name { namespace, simple: text.to_owned() },
        }
    }

    fn intern(&mut self, namespace: &str) -> NamespaceId {
        *self.namespace_ids.entry(namespace.to_owned()).or_insert_with(|| {
            self.schema.namespaces.push(namespace.to_owned());
            self.schema.namespaces.len() - 1
        })
    }

    fn add(&mut self, definition: Type) -> TypeId {
        self.schema.types.push(definition);
        self.schema.types.len() - 1
    }
}

fn parse_enum(json: &Json) -> Result<Kind, SchemaError> {
    let symbols = required_texts(json, "symbols")?;
    let positions = index_names(symbols.iter(), "duplicate enum symbol")?;
    match optional_text(json, "default") {
        Some(default) if !positions.contains_key(default) => Err(invalid("the enum lacks its default", default)),
        default => Ok(Kind::Enum(Enum { symbols, positions, default: default.map(str::to_owned) })),
    }
}

fn parse_fixed(json: &Json) -> Result<Kind, SchemaError> {
    let size = required(json, "size")?.to_string();
    let bytes = size.parse::<i32>().ok().and_then(|bytes| usize::try_from(bytes).ok());
    bytes.map(Kind::Fixed).ok_or_else(|| invalid("invalid fixed size", &size))
}

/// Converts a default such as `"1.5"` to a number. The values that JSON has no numbers for remain strings.
fn parse_quoted_number(text: &str) -> Result<Json, SchemaError> {
    if ["NaN", "Infinity", "-Infinity"].contains(&text) {
        return Ok(Json::String(text.to_owned()));
    }
    let digits = text.trim().strip_suffix(['f', 'F', 'd', 'D']).unwrap_or(text.trim());
    let number = digits.parse().ok().and_then(Number::from_f64);
    number.map(Json::Number).ok_or_else(|| invalid("expected a number as the default, but found", text))
}

/// Returns the position of each name, and checks that the names are valid and distinct.
fn index_names<'a>(
    names: impl Iterator<Item = &'a String>,
    duplicate_message: &str,
) -> Result<BTreeMap<String, usize>, SchemaError> {
    let mut positions = BTreeMap::new();
    for (position, name) in names.enumerate() {
        check_name(name)?;
        if positions.insert(name.clone(), position).is_some() {
            return Err(invalid(duplicate_message, name));
        }
    }
    Ok(positions)
}

fn check_name(name: &str) -> Result<(), SchemaError> {
    let is_valid = name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name.chars().all(|character| character.is_alphanumeric() || character == '_');
    if is_valid { Ok(()) } else { Err(invalid("invalid name", name)) }
}

fn aliases(json: &Json) -> Result<Vec<String>, SchemaError> {
    json.get("aliases").map_or(Ok(Vec::new()), |_| required_texts(json, "aliases"))
}

fn properties(json: &Json, reserved: &[&str]) -> Properties {
    let Json::Object(members) = json else { return Vec::new() };
    members.iter().filter(|(key, _)| !reserved.contains(&key.as_str())).cloned().collect()
}

fn optional_text<'a>(json: &'a Json, key: &str) -> Option<&'a str> {
    json.get(key)?.as_str()
}

fn required<'a>(json: &'a Json, key: &str) -> Result<&'a Json, SchemaError> {
    json.get(key).ok_or_else(|| invalid("missing attribute", key))
}

fn required_text<'a>(json: &'a Json, key: &str) -> Result<&'a str, SchemaError> {
    required(json, key)?.as_str().ok_or_else(|| invalid("expected a string in the attribute", key))
}

fn required_array<'a>(json: &'a Json, key: &str) -> Result<&'a [Json], SchemaError> {
    let Json::Array(items) = required(json, key)? else {
        return Err(invalid("expected an array in the attribute", key));
    };
    Ok(items)
}

fn required_texts(json: &Json, key: &str) -> Result<Vec<String>, SchemaError> {
    let texts: Option<_> = required_array(json, key)?.iter().map(|item| item.as_str().map(str::to_owned)).collect();
    texts.ok_or_else(|| invalid("expected only strings in the attribute", key))
}

fn invalid(problem: &str, subject: &str) -> SchemaError {
    SchemaError(format!("{problem} '{}'", abbreviate(subject)))
}

/// Replaces each `//` and `/* */` comment with a space, because Java's parser allows comments.
fn strip_comments(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut characters = text.chars();
    let mut in_string = false;
    let mut is_escaped = false;
    while let Some(mut character) = characters.next() {
        if character == '/' && !in_string {
            let rest = characters.as_str();
            let after_comment = match rest.split_at_checked(1) {
                Some(("/", comment)) => Some(comment.split_once('\n').map_or("", |(_, after)| after)),
                Some(("*", comment)) => comment.split_once("*/").map(|(_, after)| after),
                _ => None,
            };
            let Some(after_comment) = after_comment else { return output + "/" + rest };
            (character, characters) = (' ', after_comment.chars());
        }
        in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        output.push(character);
    }
    output
}
