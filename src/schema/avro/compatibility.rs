//! Decides whether one schema can read the data of another, with the rules of Java's `SchemaCompatibility`.

use std::collections::{BTreeMap, BTreeSet};

use super::{AvroSchema, Enum, Field, Kind, Record, TypeId, abbreviate, descend, describe_path, spend_on_text};
use crate::schema::limits::MAX_INCOMPATIBILITIES;
use crate::schema::{Budget, Incompatibility, SchemaError};

impl AvroSchema {
    pub(in crate::schema) fn check_reads(
        &self,
        writer: &Self,
        budget: &mut Budget,
    ) -> Result<Vec<Incompatibility>, SchemaError> {
        let mut checker = Checker {
            reader: self,
            writer,
            budget,
            verdicts: BTreeMap::new(),
            assumptions: Vec::new(),
            union_indexes: BTreeMap::new(),
            is_trial: false,
            path: Vec::new(),
            reasons: Vec::new(),
        };
        checker.check(self.root, writer.root, 0)?;
        Ok(checker.reasons)
    }
}

/// A type of the reader and a type of the writer.
type Comparison = (TypeId, TypeId);

enum Verdict {
    Compatible,
    /// Incompatible, for reasons that have not been reported.
    FailedInTrial,
    Failed,
}

/// The branches of a union by simple name, and by the simple name of each alias. Unnamed branches are under `""`.
type UnionIndex<'a> = BTreeMap<&'a str, Vec<TypeId>>;

struct Checker<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    budget: &'a mut Budget,
    /// The results for named types. A comparison in progress counts as compatible, which ends recursion.
    verdicts: BTreeMap<Comparison, Verdict>,
    /// The positive verdicts, oldest first. Each can depend on the comparisons that were in progress at its start.
    assumptions: Vec<Comparison>,
    union_indexes: BTreeMap<TypeId, UnionIndex<'a>>,
    /// Set while a branch of the reader's union is tried. A failure is then not reported, as another branch may match.
    is_trial: bool,
    path: Vec<&'a str>,
    reasons: Vec<Incompatibility>,
}

impl<'a> Checker<'a> {
    /// Returns whether the type `reader` can read the type `writer`.
    fn check(&mut self, reader: TypeId, writer: TypeId, depth: usize) -> Result<bool, SchemaError> {
        self.budget.spend(1)?;
        let inner_depth = descend(depth)?;
        match (&self.reader.types[reader].kind, &self.writer.types[writer].kind) {
            (_, Kind::Union(branches)) => {
                // Unions do not contain unions, so the recursion is bounded without counting this level.
                branches.iter().try_fold(true, |all, &branch| Ok(self.check(reader, branch, depth)? && all))
            }
            (Kind::Union(branches), _) => self.check_union(reader, branches, writer, inner_depth),
            (Kind::Array(reader), Kind::Array(writer)) | (Kind::Map(reader), Kind::Map(writer)) => {
                self.check(*reader, *writer, inner_depth)
            }
            (Kind::Record(_), Kind::Record(_)) | (Kind::Enum(_), Kind::Enum(_)) | (Kind::Fixed(_), Kind::Fixed(_)) => {
                self.check_named_types(reader, writer, inner_depth)
            }
            (Kind::Long, Kind::Int)
            | (Kind::Float, Kind::Int | Kind::Long)
            | (Kind::Double, Kind::Int | Kind::Long | Kind::Float)
            | (Kind::Bytes, Kind::String)
            | (Kind::String, Kind::Bytes) => Ok(true),
            (left, right) if left.keyword() == right.keyword() => Ok(true),
            (left, right) => Ok(self.report("TYPE_MISMATCH", |_| {
                format!("the reader's type {} cannot read the writer's type {}", left.keyword(), right.keyword())
            })),
        }
    }

    /// Checks that a branch of the reader's union can read `writer`, which is not a union.
    fn check_union(
        &mut self,
        union: TypeId,
        branches: &[TypeId],
        writer: TypeId,
        depth: usize,
    ) -> Result<bool, SchemaError> {
        let candidates = self.find_candidates(union, branches, writer)?;
        let was_trial = std::mem::replace(&mut self.is_trial, true);
        let is_readable = candidates.iter().try_fold(false, |any, &id| Ok(any || self.check(id, writer, depth)?))?;
        self.is_trial = was_trial;
        if is_readable || was_trial {
            return Ok(is_readable);
        }
        self.report("MISSING_UNION_BRANCH", |checker| {
            format!("no branch of the reader's union can read the writer's type {}", checker.writer.describe(writer))
        });
        // Java stops here, but the cause is often a field inside the corresponding branch.
        let keyword = self.writer.types[writer].kind.keyword();
        if let Some(&similar) = candidates.iter().find(|&&id| self.reader.types[id].kind.keyword() == keyword) {
            self.check(similar, writer, depth)?;
        }
        Ok(false)
    }

    /// Returns the branches whose names could match `writer`. Trying all branches would take quadratic time.
    fn find_candidates(
        &mut self,
        union: TypeId,
        branches: &[TypeId],
        writer: TypeId,
    ) -> Result<Vec<TypeId>, SchemaError> {
        if !self.union_indexes.contains_key(&union) {
            let mut index = UnionIndex::new();
            for &branch in branches {
                let definition = &self.reader.types[branch];
                let name = definition.name.as_ref().map_or("", |name| &name.simple);
                for name in definition.aliases.iter().map(|alias| alias.simple.as_str()).chain([name]) {
                    spend_on_text(self.budget, name)?;
                    index.entry(name).or_default().push(branch);
                }
            }
            self.union_indexes.insert(union, index);
        }
        let name = self.writer.types[writer].name.as_ref().map_or("", |name| &name.simple);
        let candidates = self.union_indexes[&union].get(name).cloned().unwrap_or_default();
        spend_on_text(self.budget, name)?;
        self.budget.spend(candidates.len())?;
        Ok(candidates)
    }

    fn check_named_types(&mut self, reader: TypeId, writer: TypeId, depth: usize) -> Result<bool, SchemaError> {
        let comparison = (reader, writer);
        match (self.verdicts.get(&comparison), self.is_trial) {
            (Some(Verdict::Compatible), _) => return Ok(true),
            (Some(Verdict::Failed), _) | (Some(Verdict::FailedInTrial), true) => return Ok(false),
            _ => {}
        }
        let position = self.assumptions.len();
        self.assumptions.push(comparison);
        self.verdicts.insert(comparison, Verdict::Compatible);
        let names_match = self.names_match(reader, writer)?
            || self.report("NAME_MISMATCH", |checker| {
                let reader = checker.reader.describe(reader);
                let writer = checker.writer.describe(writer);
                format!(
                    "the reader's type {reader} has neither the name of the writer's type {writer} nor an alias for it"
                )
            });
        let contents_match = match (&self.reader.types[reader].kind, &self.writer.types[writer].kind) {
            (Kind::Record(reader), Kind::Record(writer)) => self.check_fields(reader, writer, depth)?,
            (Kind::Enum(reader), Kind::Enum(writer)) => self.check_symbols(reader, writer)?,
            (Kind::Fixed(reader), Kind::Fixed(writer)) if reader != writer => self
                .report("FIXED_SIZE_MISMATCH", |_| {
                    format!("the reader's fixed type has {reader} bytes, and the writer's has {writer}")
                }),
            _ => true,
        };
        if !(names_match && contents_match) {
            for dependent in self.assumptions.drain(position..) {
                self.verdicts.remove(&dependent);
            }
            self.verdicts.insert(comparison, if self.is_trial { Verdict::FailedInTrial } else { Verdict::Failed });
        }
        Ok(names_match && contents_match)
    }

    /// Returns whether the simple names are equal, or the reader has the writer's full name as an alias.
    fn names_match(&mut self, reader: TypeId, writer: TypeId) -> Result<bool, SchemaError> {
        let definition = &self.reader.types[reader];
        let [namespace, _, simple] = self.writer.label_parts(writer);
        let [reader_namespace, _, reader_simple] = self.reader.label_parts(reader);
        spend_on_text(self.budget, simple)?;
        if reader_simple == simple {
            return Ok(true);
        }
        for alias in &definition.aliases {
            spend_on_text(self.budget, &alias.simple)?;
            if alias.simple == simple {
                spend_on_text(self.budget, namespace)?;
                if self.reader.namespaces[alias.namespace] == namespace {
                    // In Java, a type with a namespace cannot have an alias for a type without one.
                    return Ok(reader_namespace.is_empty() || !namespace.is_empty());
                }
            }
        }
        Ok(false)
    }

    fn check_fields(&mut self, reader: &'a Record, writer: &Record, depth: usize) -> Result<bool, SchemaError> {
        let mut is_readable = true;
        for field in &reader.fields {
            self.path.push(&field.name);
            is_readable &= self.check_field(field, writer, depth)?;
            self.path.pop();
        }
        Ok(is_readable)
    }

    fn check_field(&mut self, field: &Field, writer: &Record, depth: usize) -> Result<bool, SchemaError> {
        let mut positions = BTreeSet::new();
        for name in field.aliases.iter().chain([&field.name]) {
            spend_on_text(self.budget, name)?;
            positions.extend(writer.positions.get(name).copied());
        }
        let missing_field_rule = match self.reader.types[field.type_id].kind {
            // Java compares an enum that has a default with the writer's entire record, which always fails.
            Kind::Enum(Enum { default: Some(_), .. }) => "TYPE_MISMATCH",
            _ => "READER_FIELD_MISSING_DEFAULT_VALUE",
        };
        Ok(match positions.pop_first() {
            // Java throws an exception in this case, and has no name for the rule.
            Some(_) if !positions.is_empty() => self.report("AMBIGUOUS_FIELD_ALIAS", |_| {
                "the name and aliases of the reader's field match several fields of the writer".to_owned()
            }),
            Some(position) => self.check(field.type_id, writer.fields[position].type_id, depth)?,
            None if field.default.is_some() => true,
            None => self.report(missing_field_rule, |_| {
                "the reader's field has no default value, and the writer lacks the field".to_owned()
            }),
        })
    }

    fn check_symbols(&mut self, reader: &Enum, writer: &Enum) -> Result<bool, SchemaError> {
        writer.symbols.iter().try_for_each(|symbol| spend_on_text(self.budget, symbol))?;
        let missing: Vec<_> = writer.symbols.iter().filter(|symbol| !reader.positions.contains_key(*symbol)).collect();
        Ok(missing.is_empty()
            || reader.default.is_some()
            || self.report("MISSING_ENUM_SYMBOLS", |_| {
                let symbols = format!("{missing:?}");
                format!("the reader's enum has no default, and lacks the writer's symbols {}", abbreviate(&symbols))
            }))
    }

    /// Records a reason for the current field, and returns the verdict `false`.
    fn report(&mut self, rule: &'static str, describe: impl FnOnce(&Self) -> String) -> bool {
        if !self.is_trial && self.reasons.len() < MAX_INCOMPATIBILITIES {
            let description = format!("at {}, {}", describe_path(&self.path), describe(self));
            self.reasons.push(Incompatibility { rule, description });
        }
        false
    }
}
