//! Validates a document against a compiled schema.

use std::collections::BTreeSet;

use serde_json::Number;

use super::model::{Argument, Kind, Subschema};
use super::pattern::Patterns;
use super::value::{
    Segment, canonical, compare_numbers, copy_cost, format_path, is_multiple, shorten, text_cost, type_of,
};
use crate::schema::json::Json;
use crate::schema::limits::MAX_SCHEMA_DEPTH;
use crate::schema::{Budget, SchemaError};

/// The reason why a validation stopped.
enum Failure<'a> {
    /// The value violates `keyword`. `path` starts at the innermost segment.
    Invalid { keyword: &'static str, missing: Option<&'a str>, path: Vec<Segment<'a>> },
    /// A limit or an unsupported pattern leaves the result unknown.
    Unknown(SchemaError),
}

impl From<SchemaError> for Failure<'_> {
    fn from(error: SchemaError) -> Self {
        Self::Unknown(error)
    }
}

/// The positions of the properties or items to which a schema has applied a subschema.
type Evaluated = Vec<usize>;

fn ensure<'a>(is_valid: bool, keyword: &'static str) -> Result<(), Failure<'a>> {
    if is_valid { Ok(()) } else { Err(Failure::Invalid { keyword, missing: None, path: Vec::new() }) }
}

pub(super) struct Validator<'a> {
    pub(super) budget: &'a mut Budget,
    patterns: Patterns<'a>,
    depth: usize,
}

impl<'a: 'v, 'v> Validator<'a> {
    pub(super) fn new(budget: &'a mut Budget) -> Self {
        Self { budget, patterns: Patterns::default(), depth: 0 }
    }

    /// Fails with the path and the keyword of the first violation.
    pub(super) fn validate(&mut self, schema: Subschema<'a>, value: &'v Json) -> Result<(), SchemaError> {
        self.check(schema, value, &mut Vec::new()).map_err(|failure| match failure {
            Failure::Unknown(error) => error,
            Failure::Invalid { keyword, missing, path } => {
                let detail = missing.map(|name| format!(": `{}` is missing", shorten(name))).unwrap_or_default();
                SchemaError(format!("the value at {} violates `{keyword}`{detail}", format_path(path.iter().rev())))
            }
        })
    }

    /// Returns whether a value is valid, or `None` if that is unknown. Fails only if the budget is used up.
    pub(super) fn accepts(&mut self, schema: Subschema<'a>, value: &'v Json) -> Result<Option<bool>, SchemaError> {
        let result = self.is_valid(schema, value, &mut Vec::new()).ok();
        self.budget.spend(0).map(|()| result)
    }

    /// Returns whether a pattern matches, or `None` if it is not supported.
    pub(super) fn find(&mut self, pattern: &'a str, text: &str) -> Result<Option<bool>, SchemaError> {
        self.patterns.find(pattern, text, self.budget)
    }

    fn matches(&mut self, pattern: &'a str, text: &str) -> Result<bool, SchemaError> {
        let unsupported = || SchemaError(format!("validation does not support the pattern `{}`", shorten(pattern)));
        self.find(pattern, text)?.ok_or_else(unsupported)
    }

    fn is_valid(&mut self, schema: Subschema<'a>, value: &'v Json, seen: &mut Evaluated) -> Result<bool, SchemaError> {
        let length = seen.len();
        match self.check(schema, value, seen) {
            Ok(()) => Ok(true),
            Err(Failure::Unknown(error)) => Err(error),
            Err(Failure::Invalid { .. }) => {
                seen.truncate(length);
                Ok(false)
            }
        }
    }

    fn check(&mut self, schema: Subschema<'a>, value: &'v Json, seen: &mut Evaluated) -> Result<(), Failure<'v>> {
        self.budget.spend(1 + schema.node().keywords.len())?;
        if self.depth >= MAX_SCHEMA_DEPTH {
            return Err(
                SchemaError(format!("the validation is nested more than {MAX_SCHEMA_DEPTH} levels deep")).into()
            );
        }
        self.depth += 1;
        let result = self.check_node(schema, value, seen);
        self.depth -= 1;
        result
    }

    fn check_node(&mut self, schema: Subschema<'a>, value: &'v Json, seen: &mut Evaluated) -> Result<(), Failure<'v>> {
        match schema.node().kind {
            Kind::Plain => self.check_keywords(schema, value, seen),
            Kind::AllOf => schema.children().try_for_each(|child| self.check(child, value, seen)),
            kind @ (Kind::AnyOf | Kind::OneOf) => {
                let mut count = 0;
                for child in schema.children() {
                    count += usize::from(self.is_valid(child, value, seen)?);
                }
                if kind == Kind::AnyOf { ensure(count > 0, "anyOf") } else { ensure(count == 1, "oneOf") }
            }
            Kind::Not => ensure(!self.is_valid(schema.child(0), value, &mut Vec::new())?, "not"),
            Kind::If => {
                let branch = if self.is_valid(schema.child(0), value, seen)? { 1 } else { 2 };
                self.check(schema.child(branch), value, seen)
            }
            Kind::Unevaluated => self.check_unevaluated(schema, value, seen),
        }
    }

    fn check_unevaluated(
        &mut self,
        schema: Subschema<'a>,
        value: &'v Json,
        seen: &mut Evaluated,
    ) -> Result<(), Failure<'v>> {
        let start = seen.len();
        self.check(schema.child(0), value, seen)?;
        let (keyword, length) = match value {
            Json::Array(items) => ("unevaluatedItems", items.len()),
            Json::Object(members) => ("unevaluatedProperties", members.len()),
            _ => return Ok(()),
        };
        if schema.get(keyword).is_some() {
            self.budget.spend(seen.len() - start)?;
            let evaluated: BTreeSet<_> = seen[start..].iter().copied().collect();
            for index in (0..length).filter(|index| !evaluated.contains(index)) {
                self.check_member(keyword, schema.schema(keyword), value, index, seen)?;
            }
        }
        Ok(())
    }

    /// Checks the property or item of `parent` at `index` against the subschema of `keyword`.
    fn check_member(
        &mut self,
        keyword: &'static str,
        schema: Subschema<'a>,
        parent: &'v Json,
        index: usize,
        seen: &mut Evaluated,
    ) -> Result<(), Failure<'v>> {
        let (segment, value) = match parent {
            Json::Object(members) => (Segment::Name(&members[index].0), &members[index].1),
            Json::Array(items) => (Segment::Index(index), &items[index]),
            _ => return Ok(()),
        };
        seen.push(index);
        let mut result =
            ensure(schema.node().types != 0, keyword).and_then(|()| self.check(schema, value, &mut Vec::new()));
        if let Err(Failure::Invalid { path, .. }) = &mut result {
            path.push(segment);
        }
        result
    }

    fn check_keywords(
        &mut self,
        schema: Subschema<'a>,
        value: &'v Json,
        seen: &mut Evaluated,
    ) -> Result<(), Failure<'v>> {
        if let Some(values) = schema.values() {
            ensure(values.contains_key(&self.canonical_text(value)?), "enum")?;
        }
        ensure(schema.node().types & type_of(value) != 0, "type")?;
        match value {
            _ if schema.node().keywords.is_empty() => Ok(()),
            Json::Null | Json::Bool(_) => Ok(()),
            Json::Number(number) => check_number(schema, number, self.budget),
            Json::String(text) => {
                self.budget.spend(text_cost(text))?;
                check_count(schema, text.chars().count(), "minLength", "maxLength")?;
                let Some(Argument::Pattern(pattern)) = schema.get("pattern") else { return Ok(()) };
                ensure(self.matches(pattern, text)?, "pattern")
            }
            Json::Array(items) => self.check_array(schema, value, items, seen),
            Json::Object(members) => {
                self.check_names(schema, members)?;
                self.check_properties(schema, value, members, seen)
            }
        }
    }

    fn check_array(
        &mut self,
        schema: Subschema<'a>,
        value: &'v Json,
        items: &'v [Json],
        seen: &mut Evaluated,
    ) -> Result<(), Failure<'v>> {
        check_count(schema, items.len(), "minItems", "maxItems")?;
        let checked = if schema.get("items").is_some() { items.len() } else { schema.prefix_items().len() };
        for index in 0..checked.min(items.len()) {
            self.check_member("items", schema.item(index), value, index, seen)?;
        }
        if schema.get("uniqueItems").is_some() {
            let mut texts = BTreeSet::new();
            for item in items {
                ensure(texts.insert(self.canonical_text(item)?), "uniqueItems")?;
            }
        }
        if schema.get("contains").is_some() {
            let start = seen.len();
            for (index, item) in items.iter().enumerate() {
                seen.extend(self.is_valid(schema.schema("contains"), item, &mut Vec::new())?.then_some(index));
            }
            ensure(check_count(schema, seen.len() - start, "minContains", "maxContains").is_ok(), "contains")?;
        }
        Ok(())
    }

    /// Checks the keywords that depend only on the names of an object's properties.
    fn check_names(&mut self, schema: Subschema<'a>, members: &[(String, Json)]) -> Result<(), Failure<'v>> {
        check_count(schema, members.len(), "minProperties", "maxProperties")?;
        self.budget.spend(members.iter().map(|(name, _)| text_cost(name)).sum())?;
        let names: BTreeSet<_> = members.iter().map(|(name, _)| name).collect();
        if let Some(name) = schema.required().iter().find(|name| !names.contains(name)) {
            return Err(Failure::Invalid { keyword: "required", missing: Some(name), path: Vec::new() });
        }
        if schema.get("propertyNames").is_some() {
            for name in names {
                let name = Json::String(name.clone());
                ensure(self.is_valid(schema.schema("propertyNames"), &name, &mut Vec::new())?, "propertyNames")?;
            }
        }
        Ok(())
    }

    fn check_properties(
        &mut self,
        schema: Subschema<'a>,
        value: &'v Json,
        members: &'v [(String, Json)],
        seen: &mut Evaluated,
    ) -> Result<(), Failure<'v>> {
        const ADDITIONAL: &str = "additionalProperties";
        let [properties, patterns] = ["properties", "patternProperties"].map(|keyword| schema.map(keyword));
        let dependencies = ["dependentRequired", "dependentSchemas"].map(|keyword| schema.map(keyword));
        for (index, (name, _)) in members.iter().enumerate() {
            let start = seen.len();
            if let Some(id) = properties.get(name) {
                self.check_member("properties", schema.at(*id), value, index, seen)?;
            }
            for (pattern, id) in patterns {
                if self.matches(pattern, name)? {
                    self.check_member("patternProperties", schema.at(*id), value, index, seen)?;
                }
            }
            if seen.len() == start && schema.get(ADDITIONAL).is_some() {
                self.check_member(ADDITIONAL, schema.schema(ADDITIONAL), value, index, seen)?;
            }
            for id in dependencies.iter().filter_map(|map| map.get(name)) {
                self.check(schema.at(*id), value, seen)?;
            }
        }
        Ok(())
    }

    fn canonical_text(&mut self, value: &Json) -> Result<String, SchemaError> {
        let text = canonical(value).to_string();
        self.budget.spend(copy_cost(value) + text.len() / 4).map(|()| text)
    }
}

fn check_number<'a>(schema: Subschema<'_>, number: &Number, budget: &mut Budget) -> Result<(), Failure<'a>> {
    schema.node().keywords.iter().try_for_each(|(keyword, argument)| {
        let Argument::Number(limit) = argument else { return Ok(()) };
        let order = compare_numbers(number, limit);
        let is_valid = match *keyword {
            "maximum" => order.is_le(),
            "minimum" => order.is_ge(),
            "exclusiveMaximum" => order.is_lt(),
            "exclusiveMinimum" => order.is_gt(),
            "multipleOf" => is_multiple(number, limit, budget)?,
            _ => true,
        };
        ensure(is_valid, keyword)
    })
}

fn check_count<'a>(
    schema: Subschema<'_>,
    count: usize,
    min: &'static str,
    max: &'static str,
) -> Result<(), Failure<'a>> {
    ensure(schema.number(min).is_none_or(|limit| compare_numbers(&count.into(), limit).is_ge()), min)?;
    ensure(schema.number(max).is_none_or(|limit| compare_numbers(&count.into(), limit).is_le()), max)
}
