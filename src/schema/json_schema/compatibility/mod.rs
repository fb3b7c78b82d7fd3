//! Decides whether every document that is valid under a writer's schema is also valid under a reader's.
//!
//! The check looks for a proof, and reports an incompatibility when it finds none. It makes one exception, as
//! Confluent's registry does: the reader may require a new property if that property has a default.
//!
//! This file handles the schemas that combine others, and `keywords` handles the rest.

mod equality;
mod keywords;

use std::collections::BTreeMap;
use std::fmt;

use super::model::{ALL_TYPES, ANYTHING, Kind, Model, NodeId, OBJECT, Subschema, Types};
use super::validate::Validator;
use super::value::{Segment, format_path};
use crate::schema::limits::{MAX_INCOMPATIBILITIES, MAX_SCHEMA_DEPTH};
use crate::schema::{Budget, Incompatibility, SchemaError};
use equality::{Equality, size};

type Result<T = ()> = std::result::Result<T, SchemaError>;

/// The number of nested properties in which to look for one that distinguishes two branches of a `oneOf`.
const DISCRIMINATOR_LEVELS: usize = 2;

pub(super) fn check(reader: &Model, writer: &Model, budget: &mut Budget) -> Result<Vec<Incompatibility>> {
    let mut checker = Checker {
        reader,
        validator: Validator::new(budget),
        equality: Equality::default(),
        results: BTreeMap::new(),
        assumed: Vec::new(),
        path: Vec::new(),
        depth: 0,
        is_probing: false,
        has_failed: false,
        found: Vec::new(),
    };
    if reader.dynamic_source == writer.dynamic_source {
        checker.compare(reader.root(), writer.root(), ALL_TYPES)?;
    } else {
        checker
            .report("DYNAMIC_REFERENCE_CHANGED", format_args!("differs, and dynamic references prevent a comparison"));
    }
    Ok(checker.found)
}

/// Identifies a comparison by its direction, its two nodes, and the types of the values that it covers.
type Comparison = (bool, NodeId, NodeId, Types);

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    /// The comparison succeeded, or is still running.
    Compatible,
    /// The comparison failed during a probe, so its reasons are not reported yet.
    Failed,
    Reported,
}

struct Checker<'a> {
    /// The reader of the whole check. The two models swap roles under `not` and `oneOf`.
    reader: &'a Model,
    validator: Validator<'a>,
    equality: Equality,
    results: BTreeMap<Comparison, Outcome>,
    /// The compatible comparisons, in the order in which they started.
    assumed: Vec<Comparison>,
    path: Vec<Segment<'a>>,
    depth: usize,
    /// Set while the checker tries one of several possible proofs, whose failure it does not report.
    is_probing: bool,
    /// Set once the innermost comparison or probe has failed.
    has_failed: bool,
    found: Vec<Incompatibility>,
}

impl<'a> Checker<'a> {
    /// Checks that `reader` accepts every value of one of `types` that `writer` accepts.
    fn compare(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, types: Types) -> Result {
        self.validator.budget.spend(1)?;
        let types = types & writer.node().types;
        let is_finished = self.has_failed && !self.is_reporting();
        if is_finished || types == 0 || reader.id == ANYTHING || self.are_equal(reader, writer)? {
            return Ok(());
        }
        let key = (self.is_forward(reader), reader.id, writer.id, types);
        match self.results.get(&key) {
            Some(Outcome::Compatible) => return Ok(()),
            Some(outcome) if *outcome == Outcome::Reported || self.is_probing => {
                self.has_failed = true;
                return Ok(());
            }
            _ => {}
        }
        // A recursive schema leads back to this comparison for a smaller value, so induction lets us assume it.
        let start = self.assumed.len();
        let had_failed = std::mem::take(&mut self.has_failed);
        self.results.insert(key, Outcome::Compatible);
        self.assumed.push(key);
        self.descend(size(reader.node()) + size(writer.node()))?;
        self.compare_nodes(reader, writer, types)?;
        self.depth -= 1;
        if self.has_failed {
            // The successes since the start may depend on the assumption, which was wrong.
            for key in self.assumed.drain(start..) {
                self.results.remove(&key);
            }
            self.results.insert(key, if self.is_probing { Outcome::Failed } else { Outcome::Reported });
        }
        self.has_failed |= had_failed;
        Ok(())
    }

    /// Compares two subschemas that are at `segments` below the current path.
    fn compare_at(
        &mut self,
        segments: &[Segment<'a>],
        reader: Subschema<'a>,
        writer: Subschema<'a>,
        types: Types,
    ) -> Result {
        self.path.extend(segments);
        self.compare(reader, writer, types)?;
        self.path.truncate(self.path.len() - segments.len());
        Ok(())
    }

    /// Returns whether a comparison succeeds, without reporting its failure.
    fn probe(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, types: Types) -> Result<bool> {
        let saved = (self.is_probing, self.has_failed);
        (self.is_probing, self.has_failed) = (true, false);
        self.compare(reader, writer, types)?;
        let is_compatible = !self.has_failed;
        (self.is_probing, self.has_failed) = saved;
        Ok(is_compatible)
    }

    fn compare_nodes(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, types: Types) -> Result {
        if self.compare_values(reader, writer, types)? {
            return Ok(());
        }
        match (reader.node().kind, writer.node().kind) {
            (Kind::AllOf, _) => self.compare_all_of(reader, writer, types)?,
            (Kind::OneOf, Kind::OneOf) => self.compare_one_ofs(reader, writer, types)?,
            (_, Kind::AnyOf | Kind::OneOf) => {
                writer.children().try_for_each(|branch| self.compare(reader, branch, types))?;
            }
            (_, Kind::AllOf | Kind::Unevaluated) if self.reads_any_part(reader, writer, types)? => {}
            (Kind::AnyOf | Kind::OneOf, _) => self.compare_branches(reader, writer, types, &[], &mut 0)?,
            (Kind::Plain, Kind::AllOf | Kind::Unevaluated) => self.compare(reader, writer.child(0), types)?,
            (Kind::Plain, _) => self.compare_keywords(reader, writer, types)?,
            (Kind::Not, Kind::Not) if self.probe(writer.child(0), reader.child(0), types)? => {}
            (Kind::Not, _) if self.are_disjoint(reader.child(0), writer, types, DISCRIMINATOR_LEVELS)? => {}
            (Kind::Not, _) => {
                self.report("NOT_TYPE_EXTENDED", format_args!("excludes more values with `not` in the reader"))
            }
            (Kind::If, kind) => {
                let has_same_condition = kind == Kind::If && self.are_equal(reader.child(0), writer.child(0))?;
                for (index, keyword) in [(1, "then"), (2, "else")] {
                    let written = if has_same_condition { writer.child(index) } else { writer };
                    self.compare_at(&[Segment::Name(keyword)], reader.child(index), written, types)?;
                }
            }
            (Kind::Unevaluated, _) => self.report(
                "UNEVALUATED_CONTENT_CHANGED",
                format_args!("differs, and the reader's unevaluated properties or items prevent a comparison"),
            ),
        }
        Ok(())
    }

    /// Checks each part of the reader's `allOf`, and explains a failure with the writer's part at the same position.
    fn compare_all_of(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, types: Types) -> Result {
        for (index, part) in reader.children().enumerate() {
            if writer.node().kind != Kind::AllOf || index >= writer.node().children.len() {
                self.compare(part, writer, types)?;
            } else if !self.probe(part, writer.child(index), types)? && !self.probe(part, writer, types)? {
                self.compare(part, writer.child(index), types)?;
            }
        }
        Ok(())
    }

    fn reads_any_part(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, types: Types) -> Result<bool> {
        Ok(search(writer, &mut 0, |part| self.probe(reader, part, types))?.is_some())
    }

    /// Compares two `oneOf`s. Their branches may overlap, because the writer has no value that matches two of its own.
    fn compare_one_ofs(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, types: Types) -> Result {
        let mut containers = Vec::new();
        let mut cursor = 0;
        for branch in reader.children() {
            containers.push(search(writer, &mut cursor, |written| self.probe(written, branch, types))?);
        }
        cursor = 0;
        for (index, written) in writer.children().enumerate() {
            self.validator.budget.spend(containers.len() / 16)?;
            let excluded: Vec<_> = containers.iter().map(|it| it.is_some_and(|other| other != index)).collect();
            self.compare_branches(reader, written, types & written.node().types, &excluded, &mut cursor)?;
        }
        Ok(())
    }

    /// Checks that the writer's values match the reader's `anyOf` or `oneOf`. `excluded` marks the branches that are
    /// already known to match none of them.
    fn compare_branches(
        &mut self,
        reader: Subschema<'a>,
        writer: Subschema<'a>,
        types: Types,
        excluded: &[bool],
        cursor: &mut usize,
    ) -> Result {
        let matching = search(reader, cursor, |branch| self.probe(branch, writer, types))?;
        if let Some(matching) = matching {
            if reader.node().kind == Kind::AnyOf {
                return Ok(());
            }
            let mut overlaps = false;
            for index in
                (0..reader.node().children.len()).filter(|it| *it != matching && excluded.get(*it) != Some(&true))
            {
                overlaps = overlaps || !self.are_disjoint(reader.child(index), writer, types, DISCRIMINATOR_LEVELS)?;
            }
            if !overlaps {
                return Ok(());
            }
        }
        if types.count_ones() > 1 {
            // Values of different types can match different branches.
            let mut single_types = (0..Types::BITS).map(|bit| types & (1 << bit)).filter(|it| *it != 0);
            return single_types.try_for_each(|it| self.compare_branches(reader, writer, it, excluded, cursor));
        }
        if matches!(writer.node().kind, Kind::AnyOf | Kind::OneOf) && self.probe(reader, writer, types)? || types == 0 {
            return Ok(());
        }
        let mut candidates = reader.children().enumerate().filter(|(_, branch)| branch.node().types & types != 0);
        match (matching, candidates.next(), candidates.next()) {
            (Some(_), ..) => self.report(
                "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
                format_args!("allows values in the writer that may match several branches of the reader's `oneOf`"),
            ),
            (None, Some((index, branch)), None) => {
                let keyword = if reader.node().kind == Kind::AnyOf { "anyOf" } else { "oneOf" };
                self.compare_at(&[Segment::Name(keyword), Segment::Index(index)], branch, writer, types)?;
            }
            _ => self.report(
                "SUM_TYPE_NARROWED",
                format_args!("allows values in the writer that no branch of the reader covers"),
            ),
        }
        Ok(())
    }

    /// Returns true only if no value of one of `types` is valid under both schemas.
    fn are_disjoint(&mut self, left: Subschema<'a>, right: Subschema<'a>, types: Types, levels: usize) -> Result<bool> {
        let types = types & left.node().types & right.node().types;
        self.descend(if types == 0 { 1 } else { size(left.node()) + size(right.node()) })?;
        let result =
            types == 0 || self.excludes(left, right, types, levels)? || self.excludes(right, left, types, levels)?;
        self.depth -= 1;
        Ok(result)
    }

    /// Returns true only if the structure of `schema` shows that `other` rejects all of its values.
    fn excludes(&mut self, schema: Subschema<'a>, other: Subschema<'a>, types: Types, levels: usize) -> Result<bool> {
        match schema.node().kind {
            Kind::AllOf | Kind::Unevaluated => {
                return Ok(search(schema, &mut 0, |part| self.are_disjoint(part, other, types, levels))?.is_some());
            }
            Kind::AnyOf | Kind::OneOf => {
                return Ok(search(schema, &mut 0, |it| Ok(!self.are_disjoint(it, other, types, levels)?))?.is_none());
            }
            Kind::Plain | Kind::Not | Kind::If => {}
        }
        if let Some(values) = schema.values() {
            for value in values.values() {
                if self.validator.accepts(other, value)? != Some(false) {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
        for name in schema.required().iter().filter(|_| types == OBJECT && levels > 0) {
            let left = self.property(schema, name)?;
            let right = self.property(other, name)?;
            if self.are_disjoint(left, right, ALL_TYPES, levels - 1)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn are_equal(&mut self, reader: Subschema<'a>, writer: Subschema<'a>) -> Result<bool> {
        let (left, right) = if self.is_forward(reader) { (reader, writer) } else { (writer, reader) };
        self.equality.check(left, right, self.validator.budget)
    }

    fn is_forward(&self, reader: Subschema<'a>) -> bool {
        std::ptr::eq(reader.model, self.reader)
    }

    fn is_reporting(&self) -> bool {
        !self.is_probing && self.found.len() < MAX_INCOMPATIBILITIES
    }

    /// Charges for one level of recursion. The caller decrements `depth` when it leaves that level.
    fn descend(&mut self, steps: usize) -> Result {
        self.depth += 1;
        if self.depth > MAX_SCHEMA_DEPTH {
            return Err(SchemaError(format!("the comparison is nested more than {MAX_SCHEMA_DEPTH} levels deep")));
        }
        self.validator.budget.spend(steps)
    }

    /// Records a failure. `predicate` completes a sentence whose subject is the schema at the current path.
    fn report(&mut self, rule: &'static str, predicate: fmt::Arguments<'_>) {
        self.has_failed = true;
        if self.is_reporting() {
            let description = format!("the schema at {} {predicate}", format_path(&self.path));
            let incompatibility = Incompatibility { rule, description };
            if self.found.last() != Some(&incompatibility) {
                self.found.push(incompatibility);
            } else {
                // A repeated reason does not count towards the limit on reasons, so the budget must bound it.
                self.validator.budget.spend(incompatibility.description.len()).ok();
            }
        }
    }
}

/// Returns the position of a child that satisfies `predicate`. The search starts at `cursor` and moves it behind the
/// result, so that matching two lists in the same order takes linear time.
fn search<'a>(
    schema: Subschema<'a>,
    cursor: &mut usize,
    mut predicate: impl FnMut(Subschema<'a>) -> Result<bool>,
) -> Result<Option<usize>> {
    for index in (*cursor..schema.node().children.len()).chain(0..*cursor) {
        if predicate(schema.child(index))? {
            *cursor = index + 1;
            return Ok(Some(index));
        }
    }
    Ok(None)
}
