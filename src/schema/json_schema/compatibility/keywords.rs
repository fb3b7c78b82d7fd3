//! Compares the keywords of two schemas. The rules have Confluent's names where Confluent has the same rule.

use std::cmp::Ordering::{self, Greater, Less};
use std::fmt;

use super::{Checker, Result};
use crate::schema::json_schema::model::{
    ALL_TYPES, ANYTHING, ARRAY, FRACTION, NOTHING, NUMBER, OBJECT, STRING, Subschema, TYPE_NAMES, Types,
};
use crate::schema::json_schema::pattern::are_exclusive;
use crate::schema::json_schema::value::Segment::{self, Index, Name};
use crate::schema::json_schema::value::{compare_numbers, is_multiple, shorten, text_cost, type_of};

const ADDITIONAL: &str = "additionalProperties";
const PATTERNS: &str = "patternProperties";

/// The keywords that set a limit. Each has the types that it applies to, the order of a stricter limit to a looser
/// one, and the rules for adding the limit and for making it stricter.
const LIMITS: [(&str, Types, Ordering, &str, &str); 12] = [
    ("maxLength", STRING, Less, "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"),
    ("minLength", STRING, Greater, "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"),
    ("maximum", NUMBER, Less, "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    ("minimum", NUMBER, Greater, "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    ("exclusiveMaximum", NUMBER, Less, "EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"),
    ("exclusiveMinimum", NUMBER, Greater, "EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"),
    ("maxItems", ARRAY, Less, "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"),
    ("minItems", ARRAY, Greater, "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"),
    ("maxContains", ARRAY, Less, "MAX_CONTAINS_ADDED", "MAX_CONTAINS_DECREASED"),
    ("minContains", ARRAY, Greater, "MIN_CONTAINS_ADDED", "MIN_CONTAINS_INCREASED"),
    ("maxProperties", OBJECT, Less, "MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"),
    ("minProperties", OBJECT, Greater, "MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"),
];

/// The rules for a property or item that only one schema lists. The first applies if the other schema says nothing
/// about it, in the case of an addition, or forbids it, in the case of a removal.
type Rules = [&'static str; 2];

const PROPERTY_ADDED: Rules =
    ["PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"];
const PROPERTY_REMOVED: Rules =
    ["PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"];
const ITEM_ADDED: Rules =
    ["ITEM_ADDED_TO_OPEN_CONTENT_MODEL", "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"];
const ITEM_REMOVED: Rules =
    ["ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL", "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"];

impl<'a> Checker<'a> {
    /// Validates each value of the writer's `enum` against the reader. Returns whether that settled the comparison.
    pub(super) fn compare_values(
        &mut self,
        reader: Subschema<'a>,
        writer: Subschema<'a>,
        types: Types,
    ) -> Result<bool> {
        let Some(values) = writer.values() else { return Ok(false) };
        for (text, value) in values.iter().filter(|(_, value)| type_of(value) & types != 0) {
            if self.validator.accepts(reader, value)? == Some(true)
                || self.validator.accepts(writer, value)? == Some(false)
            {
                continue;
            }
            let is_removed = reader.values().is_some_and(|values| !values.contains_key(text));
            if is_removed {
                self.report("ENUM_ARRAY_NARROWED", format_args!("allows {} only in the writer", shorten(text)));
            }
            return Ok(is_removed);
        }
        Ok(true)
    }

    pub(super) fn compare_keywords(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, types: Types) -> Result {
        self.compare_assertions(reader, writer, types)?;
        let types = types & reader.node().types;
        if types & ARRAY != 0 {
            self.compare_items(reader, writer)?;
        }
        if types & OBJECT != 0 {
            self.compare_properties(reader, writer)?;
            self.compare_unlisted_properties(reader, writer)?;
            self.compare_presence(reader, writer)?;
        }
        Ok(())
    }

    /// Compares the keywords that have no subschemas.
    fn compare_assertions(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, types: Types) -> Result {
        let lost = types & !reader.node().types;
        let types = types & reader.node().types;
        if let Some(values) = reader.values()
            && writer.values().is_none_or(|written| written.keys().any(|text| !values.contains_key(text)))
        {
            self.report("ENUM_ARRAY_NARROWED", format_args!("allows fewer values in the reader"));
            return Ok(());
        }
        if let Some((name, _)) = TYPE_NAMES.iter().find(|(_, named)| named & lost == *named || named & lost == FRACTION)
        {
            let rule = if types == 0 && reader.node().types & writer.node().types == 0 {
                "TYPE_CHANGED"
            } else {
                "TYPE_NARROWED"
            };
            self.report(rule, format_args!("allows the type {name} only in the writer"));
        }
        for (keyword, _, stricter, added, changed) in LIMITS.into_iter().filter(|limit| limit.1 & types != 0) {
            let Some(limit) = reader.number(keyword) else { continue };
            let exclusive = match keyword {
                "maximum" => writer.number("exclusiveMaximum"),
                "minimum" => writer.number("exclusiveMinimum"),
                _ => None,
            };
            if writer.number(keyword).into_iter().chain(exclusive).all(|it| compare_numbers(limit, it) == stricter) {
                let rule = if writer.get(keyword).is_some() { changed } else { added };
                self.report(rule, format_args!("has a stricter `{keyword}` of {limit} in the reader"));
            }
        }
        if let Some(divisor) = reader.number("multipleOf").filter(|_| types & NUMBER != 0) {
            let rule = match writer.number("multipleOf") {
                Some(written) if is_multiple(written, divisor, self.validator.budget)? => None,
                Some(written) if is_multiple(divisor, written, self.validator.budget)? => Some("MULTIPLE_OF_EXPANDED"),
                Some(_) => Some("MULTIPLE_OF_CHANGED"),
                None => Some("MULTIPLE_OF_ADDED"),
            };
            if let Some(rule) = rule {
                self.report(rule, format_args!("allows only multiples of {divisor} in the reader"));
            }
        }
        if types & STRING != 0 && matches!(reader.get("pattern"), read @ Some(_) if read != writer.get("pattern")) {
            let rule = if writer.get("pattern").is_some() { "PATTERN_CHANGED" } else { "PATTERN_ADDED" };
            self.report(rule, format_args!("has a `pattern` in the reader that the writer does not have"));
        }
        if types & ARRAY != 0 && reader.get("uniqueItems").is_some() && writer.get("uniqueItems").is_none() {
            self.report("UNIQUE_ITEMS_ADDED", format_args!("requires unique items only in the reader"));
        }
        Ok(())
    }

    fn compare_items(&mut self, reader: Subschema<'a>, writer: Subschema<'a>) -> Result {
        let read_count = reader.prefix_items().len();
        let written_count = writer.prefix_items().len();
        for index in 0..read_count.max(written_count) {
            let path = [Name("items"), Index(index)];
            let read = reader.item(index);
            let written = writer.item(index);
            if index >= written_count {
                self.compare_added(&path, read, written, ITEM_ADDED)?;
            } else if index >= read_count {
                self.compare_removed(&path, read, written, ITEM_REMOVED)?;
            } else {
                self.compare_at(&path, read, written, ALL_TYPES)?;
            }
        }
        let read = reader.schema("items");
        let written = writer.schema("items");
        if read_count == 0 {
            self.compare_at(&[Name("items")], read, written, ALL_TYPES)?;
        } else {
            self.compare_additional(
                "additionalItems",
                read,
                written,
                ["ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED"],
            )?;
        }
        if reader.get("contains").is_some() && !self.are_equal(reader.schema("contains"), writer.schema("contains"))? {
            self.report(
                "CONTAINS_CHANGED",
                format_args!("has a `contains` in the reader that the writer does not have"),
            );
        }
        Ok(())
    }

    /// Compares the properties that one of the schemas lists by name.
    fn compare_properties(&mut self, reader: Subschema<'a>, writer: Subschema<'a>) -> Result {
        let read = reader.map("properties");
        let written = writer.map("properties");
        for (name, id) in read {
            let path = [Name("properties"), Name(name)];
            let counterpart = self.property(writer, name)?;
            if written.contains_key(name) {
                self.compare_at(&path, reader.at(*id), counterpart, ALL_TYPES)?;
            } else {
                self.compare_added(&path, reader.at(*id), counterpart, PROPERTY_ADDED)?;
            }
        }
        for (name, id) in written {
            let path = [Name("properties"), Name(name)];
            let mut is_additional = !read.contains_key(name);
            for (pattern, pattern_id) in reader.map(PATTERNS) {
                let matches = self.validator.find(pattern, name)?;
                is_additional &= matches != Some(true);
                // `compare_unlisted_properties` compares the patterns that both schemas have.
                if matches != Some(false) && !writer.map(PATTERNS).contains_key(pattern) {
                    self.compare_removed(&path, reader.at(*pattern_id), writer.at(*id), PROPERTY_REMOVED)?;
                }
            }
            if is_additional {
                self.compare_removed(&path, reader.schema(ADDITIONAL), writer.at(*id), PROPERTY_REMOVED)?;
            }
        }
        Ok(())
    }

    /// Compares the properties that the writer allows through a pattern or through `additionalProperties`.
    fn compare_unlisted_properties(&mut self, reader: Subschema<'a>, writer: Subschema<'a>) -> Result {
        let read = reader.map(PATTERNS);
        let written = writer.map(PATTERNS);
        for (pattern, id) in read {
            let path = [Name(PATTERNS), Name(pattern)];
            let schema = reader.at(*id);
            if let Some(written_id) = written.get(pattern) {
                self.compare_at(&path, schema, writer.at(*written_id), ALL_TYPES)?;
                continue;
            }
            self.compare_added(&path, schema, writer.schema(ADDITIONAL), PROPERTY_ADDED)?;
            for (other, other_id) in written {
                self.validator.budget.spend(text_cost(pattern) + text_cost(other))?;
                if !are_exclusive(pattern, other) {
                    self.compare_added(&path, schema, writer.at(*other_id), PROPERTY_ADDED)?;
                }
            }
        }
        let additional = reader.schema(ADDITIONAL);
        for (pattern, id) in written.iter().filter(|(pattern, _)| !read.contains_key(*pattern)) {
            self.compare_removed(&[Name(PATTERNS), Name(pattern)], additional, writer.at(*id), PROPERTY_REMOVED)?;
        }
        let rules = ["ADDITIONAL_PROPERTIES_REMOVED", "ADDITIONAL_PROPERTIES_NARROWED"];
        self.compare_additional(ADDITIONAL, additional, writer.schema(ADDITIONAL), rules)?;
        self.compare_at(
            &[Name("propertyNames")],
            reader.schema("propertyNames"),
            writer.schema("propertyNames"),
            STRING,
        )
    }

    /// Compares the properties that must be present, and the dependencies between properties.
    fn compare_presence(&mut self, reader: Subschema<'a>, writer: Subschema<'a>) -> Result {
        for name in reader.required().difference(writer.required()) {
            let has_default = reader.map("properties").get(name).is_some_and(|id| reader.model.nodes[*id].has_default);
            if !(has_default && self.is_forward(reader)) {
                let predicate = format_args!("is required only in the reader, and has no default");
                self.report_at(&[Name("properties"), Name(name)], "REQUIRED_ATTRIBUTE_ADDED", predicate);
            }
        }
        for (keyword, added) in
            [("dependentRequired", "DEPENDENCY_ARRAY_ADDED"), ("dependentSchemas", "DEPENDENCY_SCHEMA_ADDED")]
        {
            for (name, id) in reader.map(keyword) {
                let path = [Name("dependencies"), Name(name)];
                let read = reader.at(*id);
                let written = writer.map(keyword).get(name).map(|id| writer.at(*id));
                let rule = match written {
                    Some(written) if keyword == "dependentSchemas" => {
                        self.compare_at(&path, read, written, OBJECT)?;
                        continue;
                    }
                    Some(_) => "DEPENDENCY_ARRAY_EXTENDED",
                    None => added,
                };
                if !self.probe(read, written.unwrap_or(writer.at(ANYTHING)), OBJECT)? {
                    self.report_at(&path, rule, format_args!("is a dependency that is stricter in the reader"));
                }
            }
        }
        Ok(())
    }

    /// Returns a schema that the property `name` must satisfy, although it may have to satisfy others too.
    pub(super) fn property(&mut self, schema: Subschema<'a>, name: &str) -> Result<Subschema<'a>> {
        if let Some(id) = schema.map("properties").get(name) {
            return Ok(schema.at(*id));
        }
        let mut fallback = schema.schema(ADDITIONAL);
        for (pattern, id) in schema.map(PATTERNS) {
            match self.validator.find(pattern, name)? {
                Some(true) => return Ok(schema.at(*id)),
                Some(false) => {}
                None => fallback = schema.at(ANYTHING),
            }
        }
        Ok(fallback)
    }

    fn compare_added(
        &mut self,
        path: &[Segment<'a>],
        read: Subschema<'a>,
        written: Subschema<'a>,
        rules: Rules,
    ) -> Result {
        if !self.probe(read, written, ALL_TYPES)? {
            let predicate = format_args!("is only in the reader, and the writer allows other values in its place");
            self.report_at(path, rules[usize::from(written.id != ANYTHING)], predicate);
        }
        Ok(())
    }

    fn compare_removed(
        &mut self,
        path: &[Segment<'a>],
        read: Subschema<'a>,
        written: Subschema<'a>,
        rules: Rules,
    ) -> Result {
        if !self.probe(read, written, ALL_TYPES)? {
            let predicate = format_args!("allows values in the writer that the reader does not allow in its place");
            self.report_at(path, rules[usize::from(read.id != NOTHING)], predicate);
        }
        Ok(())
    }

    /// Compares the schemas of additional properties or items, in detail if neither is `true` or `false`.
    fn compare_additional(
        &mut self,
        keyword: &'a str,
        read: Subschema<'a>,
        written: Subschema<'a>,
        rules: Rules,
    ) -> Result {
        if read.id == NOTHING || written.id == ANYTHING {
            self.compare_removed(&[Name(keyword)], read, written, rules)
        } else {
            self.compare_at(&[Name(keyword)], read, written, ALL_TYPES)
        }
    }

    fn report_at(&mut self, segments: &[Segment<'a>], rule: &'static str, predicate: fmt::Arguments<'_>) {
        self.path.extend(segments);
        self.report(rule, predicate);
        self.path.truncate(self.path.len() - segments.len());
    }
}
