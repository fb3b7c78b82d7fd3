//! Converts JSON to Avro's binary encoding.
//!
//! Avro's JSON encoding names the branch of a union, as in `{"string": "a"}`. People rarely write that, so the plain
//! value is accepted too if it matches exactly one branch.

use super::logical::{InputError, LogicalType, RAW_KEY, Stored};
use super::{AvroSchema, Kind, Record, TypeId, descend, describe_path, spend_on_text};
use crate::schema::json::Json;
use crate::schema::limits::MAX_DECODED_RECORD_BYTES;
use crate::schema::{Budget, SchemaError};

impl AvroSchema {
    pub(in crate::schema) fn encode(
        &self,
        json: &str,
        output: &mut Vec<u8>,
        budget: &mut Budget,
    ) -> Result<(), SchemaError> {
        let value = Json::parse(json)?;
        let mut encoder = Encoder { schema: self, output, budget, in_default: false, path: Vec::new() };
        let problem = match encoder.encode_value(self.root, &value, 0) {
            Ok(()) => return Ok(()),
            Err(EncodeError::Limit(error)) => error.0,
            Err(EncodeError::Mismatch(id)) => format!("expected a value of type {}", encoder.describe(id)),
            Err(EncodeError::Other(problem) | EncodeError::Inexact(problem)) => problem.to_owned(),
        };
        let source = if encoder.in_default { " (in a default of the schema)" } else { "" };
        Err(SchemaError(format!("at {}, {problem}{source}", describe_path(&encoder.path))))
    }
}

/// Trying the branches of a union discards many errors, so only those that end the conversion contain a `String`.
enum EncodeError {
    Mismatch(TypeId),
    /// The value has the form of a logical type, but cannot be stored exactly.
    Inexact(&'static str),
    Other(&'static str),
    Limit(SchemaError),
}

const AMBIGUOUS: EncodeError = EncodeError::Other("the value matches several branches; write {\"TYPE\": VALUE}");

impl From<SchemaError> for EncodeError {
    fn from(error: SchemaError) -> Self {
        Self::Limit(error)
    }
}

struct Encoder<'a> {
    schema: &'a AvroSchema,
    output: &'a mut Vec<u8>,
    budget: &'a mut Budget,
    /// Set inside a field's default, where a union has a plain value for the first branch that matches.
    in_default: bool,
    /// The names of the enclosing fields. After an error, they lead to the value that caused it.
    path: Vec<&'a str>,
}

impl<'a> Encoder<'a> {
    fn encode_value(&mut self, id: TypeId, value: &'a Json, depth: usize) -> Result<(), EncodeError> {
        let depth = descend(depth)?;
        spend_on_text(self.budget, value.as_str().unwrap_or_default())?;
        match (&self.schema.types[id].kind, value) {
            (Kind::Union(branches), _) => self.encode_union(id, branches, value, depth)?,
            (Kind::Record(record), Json::Object(members)) => self.encode_record(record, members, depth)?,
            (Kind::Array(element), Json::Array(items)) => {
                self.write_count(items.len());
                items.iter().try_for_each(|item| self.encode_value(*element, item, depth))?;
                self.output.extend((!items.is_empty()).then_some(0));
            }
            (Kind::Map(element), Json::Object(members)) => {
                self.write_count(members.len());
                for (key, value) in members {
                    spend_on_text(self.budget, key)?;
                    self.write_bytes(key.as_bytes());
                    self.encode_value(*element, value, depth)?;
                }
                self.output.extend((!members.is_empty()).then_some(0));
            }
            // A default is in Avro's own JSON encoding, which ignores logical types.
            _ => match self.schema.types[id].logical.filter(|_| !self.in_default) {
                Some(logical) => self.encode_logical(id, logical, value)?,
                None => self.encode_scalar(id, value).ok_or(EncodeError::Mismatch(id))?,
            },
        }
        if self.output.len() > MAX_DECODED_RECORD_BYTES {
            return Err(SchemaError(format!("the record exceeds the limit of {MAX_DECODED_RECORD_BYTES} bytes")).into());
        }
        Ok(())
    }

    fn encode_logical(&mut self, id: TypeId, logical: LogicalType, value: &Json) -> Result<(), EncodeError> {
        if let Json::Object(members) = value
            && let [(key, raw)] = members.as_slice()
            && key == RAW_KEY
        {
            spend_on_text(self.budget, raw.as_str().unwrap_or_default())?;
            return self.encode_scalar(id, raw).ok_or(EncodeError::Mismatch(id));
        }

        // A decimal with a size has its text one level down, where the caller has not charged for it.
        if let Json::Object(members) = value {
            for (_, member) in members {
                spend_on_text(self.budget, member.as_str().unwrap_or_default())?;
            }
        }
        self.budget.spend(logical.cost())?;
        let has_length = match self.schema.types[id].kind {
            Kind::Bytes => id != self.schema.root,
            Kind::String => true,
            _ => false,
        };
        let stored = logical.parse(value);

        // Padding turns one digit into hundreds of bytes, and each enclosing union may hold an encoding of its own.
        if let Ok(Stored::Bytes(bytes)) = &stored {
            self.budget.spend_on_memory(bytes.len())?;
        }
        match stored {
            Ok(Stored::Number(number)) => self.write_long(number),
            Ok(Stored::Bytes(bytes)) if has_length => self.write_bytes(&bytes),
            Ok(Stored::Bytes(bytes)) => self.output.extend(bytes),
            Err(InputError::WrongForm) => return Err(EncodeError::Other(logical.expected())),
            Err(InputError::Inexact(problem)) => return Err(EncodeError::Inexact(problem)),
        }
        Ok(())
    }

    /// Returns `None` if the value does not have the type.
    fn encode_scalar(&mut self, id: TypeId, value: &Json) -> Option<()> {
        let to_bytes = |text: &str| text.chars().map(|it| u8::try_from(it).ok()).collect::<Option<Vec<_>>>();
        match (&self.schema.types[id].kind, value) {
            (Kind::Null, Json::Null) => {}
            (Kind::Boolean, Json::Bool(value)) => self.output.push(u8::from(*value)),
            (Kind::Int, Json::Number(number)) => self.write_long(i32::try_from(number.as_i64()?).ok()?.into()),
            (Kind::Long, Json::Number(number)) => self.write_long(number.as_i64()?),
            (Kind::Float, _) => self.output.extend((to_float(value)? as f32).to_le_bytes()),
            (Kind::Double, _) => self.output.extend(to_float(value)?.to_le_bytes()),
            (Kind::String, Json::String(text)) => self.write_bytes(text.as_bytes()),
            // Confluent's serializers write no length if the entire schema is `bytes`.
            (Kind::Bytes, Json::String(text)) if id == self.schema.root => self.output.extend(to_bytes(text)?),
            (Kind::Bytes, Json::String(text)) => self.write_bytes(&to_bytes(text)?),
            (Kind::Fixed(size), Json::String(text)) => {
                self.output.extend(to_bytes(text).filter(|it| it.len() == *size)?)
            }
            (Kind::Enum(enumeration), Json::String(symbol)) => self.write_count(*enumeration.positions.get(symbol)?),
            _ => return None,
        }
        Some(())
    }

    fn encode_record(
        &mut self,
        record: &'a Record,
        members: &'a [(String, Json)],
        depth: usize,
    ) -> Result<(), EncodeError> {
        self.budget.spend(record.fields.len() / 16)?;
        let mut values = vec![None; record.fields.len()];
        for (name, value) in members {
            spend_on_text(self.budget, name)?;
            if let Some(&position) = record.positions.get(name) {
                values[position] = Some(value);
            } else if !self.in_default {
                self.path.push(name);
                return Err(EncodeError::Other("the schema has no such field"));
            }
        }
        let in_default = self.in_default;
        for (field, value) in record.fields.iter().zip(values) {
            self.path.push(&field.name);
            let missing = EncodeError::Other("the value is missing, and the field has no default");
            let actual = value.or(field.default.as_ref()).ok_or(missing)?;
            self.in_default |= value.is_none();
            self.encode_value(field.type_id, actual, depth)?;
            self.in_default = in_default;
            self.path.pop();
        }
        Ok(())
    }

    fn encode_union(
        &mut self,
        id: TypeId,
        branches: &[TypeId],
        value: &'a Json,
        depth: usize,
    ) -> Result<(), EncodeError> {
        if let Some((index, value)) = self.find_named_branch(branches, value)? {
            self.write_count(index);
            return self.encode_value(branches[index], value, depth);
        }
        let start = self.output.len();
        let path_length = self.path.len();
        let in_default = self.in_default;
        let mut encoding = None;
        let mut failure = None;
        let mut is_inexact = false;
        for (index, &branch) in branches.iter().enumerate() {
            self.write_count(index);
            match self.encode_value(branch, value, depth) {
                Ok(()) if in_default => return Ok(()),
                Ok(()) if encoding.is_some() => return Err(AMBIGUOUS),
                Ok(()) => {
                    // Each enclosing union copies the encoding again.
                    self.budget.spend_on_time((self.output.len() - start) / 256)?;
                    encoding = Some(self.output.split_off(start));
                }
                Err(error @ EncodeError::Limit(_)) => return Err(error),
                Err(error) => {
                    is_inexact |= matches!(error, EncodeError::Inexact(_));

                    // An error inside a branch, or about a logical type, says more than the list of branches would.
                    let is_specific = self.path.len() > path_length || !matches!(error, EncodeError::Mismatch(_));
                    if failure.is_none() && is_specific {
                        failure = Some((error, self.path.split_off(path_length), self.in_default));
                    }
                }
            }
            self.output.truncate(start);
            self.path.truncate(path_length);
            self.in_default = in_default;
        }
        let Some(encoding) = encoding else {
            let (error, inner_path, in_default) =
                failure.unwrap_or((EncodeError::Mismatch(id), Vec::new(), in_default));
            self.path.extend(inner_path);
            self.in_default = in_default;
            return Err(error);
        };

        // A decimal with one digit too many must not silently become a string.
        if is_inexact {
            return Err(AMBIGUOUS);
        }
        self.output.extend(encoding);
        Ok(())
    }

    /// Returns the index of the branch and the inner value, if `value` has the form `{"BRANCH": VALUE}`.
    fn find_named_branch(
        &mut self,
        branches: &[TypeId],
        value: &'a Json,
    ) -> Result<Option<(usize, &'a Json)>, SchemaError> {
        if self.in_default {
            return Ok(None);
        }
        let Json::Object(members) = value else { return Ok(None) };
        let [(label, value)] = members.as_slice() else { return Ok(None) };
        for (index, &branch) in branches.iter().enumerate() {
            spend_on_text(self.budget, label)?;
            if self.schema.label_parts(branch).into_iter().try_fold(label.as_str(), str::strip_prefix) == Some("") {
                return Ok(Some((index, value)));
            }
        }
        Ok(None)
    }

    fn describe(&self, id: TypeId) -> String {
        let Kind::Union(branches) = &self.schema.types[id].kind else { return self.schema.describe(id) };
        let labels: Vec<_> = branches.iter().take(10).map(|&branch| self.schema.describe(branch)).collect();
        labels.join(" or ") + if branches.len() > labels.len() { " or another branch" } else { "" }
    }

    fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_count(bytes.len());
        self.output.extend(bytes);
    }

    fn write_count(&mut self, count: usize) {
        self.write_long(count as i64);
    }

    /// Writes a variable-length integer in zigzag encoding.
    fn write_long(&mut self, value: i64) {
        let mut bits = ((value << 1) ^ (value >> 63)) as u64;
        while bits >= 0x80 {
            self.output.push(bits as u8 | 0x80);
            bits >>= 7;
        }
        self.output.push(bits as u8);
    }
}

fn to_float(value: &Json) -> Option<f64> {
    match value {
        Json::Number(number) => number.as_f64(),
        Json::String(text) if ["NaN", "Infinity", "-Infinity"].contains(&text.as_str()) => text.parse().ok(),
        _ => None,
    }
}
