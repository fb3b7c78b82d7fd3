//! Converts a record from Avro's binary encoding to its JSON encoding, with readable logical types.

use super::logical::{LogicalType, RAW_KEY};
use super::print::{write_float, write_key, write_separator, write_string};
use super::{AvroSchema, Kind, TypeId, descend, describe_path};
use crate::schema::limits::MAX_DECODED_RECORD_BYTES;
use crate::schema::{Budget, SchemaError};

impl AvroSchema {
    pub(in crate::schema) fn decode(&self, payload: &[u8], budget: &mut Budget) -> Result<String, SchemaError> {
        let mut decoder = Decoder { schema: self, input: payload, output: String::new(), budget, path: Vec::new() };
        let result = decoder.decode_value(self.root, 0);
        decoder.budget.spend_on_output(decoder.output.len());
        result.map_err(|error| SchemaError(format!("at {}, {error}", describe_path(&decoder.path))))?;
        if !decoder.input.is_empty() {
            return Err(SchemaError(format!("{} bytes remain after the end of the value", decoder.input.len())));
        }
        Ok(decoder.output)
    }
}

struct Decoder<'a> {
    schema: &'a AvroSchema,
    input: &'a [u8],
    output: String,
    budget: &'a mut Budget,
    /// The names of the enclosing fields. After an error, they lead to the value that caused it.
    path: Vec<&'a str>,
}

impl<'a> Decoder<'a> {
    fn decode_value(&mut self, id: TypeId, depth: usize) -> Result<(), SchemaError> {
        let depth = descend(depth)?;
        self.budget.spend(1)?;
        match &self.schema.types[id].kind {
            Kind::Record(record) => {
                self.output.push('{');
                for field in &record.fields {
                    self.path.push(&field.name);
                    write_key(&mut self.output, &field.name);
                    self.decode_value(field.type_id, depth)?;
                    self.path.pop();
                }
                self.output.push('}');
            }
            Kind::Union(branches) => {
                let branch = *self.read_choice(branches, "union branch")?;
                if self.schema.types[branch].kind == Kind::Null {
                    self.output.push_str("null");
                } else {
                    self.output.push('{');
                    write_key(&mut self.output, &self.schema.label_parts(branch).concat());
                    self.check_size(0)?;
                    self.decode_value(branch, depth)?;
                    self.output.push('}');
                }
            }
            Kind::Array(items) => self.decode_blocks(*items, false, depth)?,
            Kind::Map(values) => self.decode_blocks(*values, true, depth)?,
            _ => match self.schema.types[id].logical {
                Some(logical) => self.decode_logical(id, logical)?,
                None => self.decode_scalar(id)?,
            },
        }
        self.check_size(0)
    }

    fn decode_logical(&mut self, id: TypeId, logical: LogicalType) -> Result<(), SchemaError> {
        self.budget.spend(logical.cost())?;
        let start = self.input;
        let json = match self.schema.types[id].kind {
            Kind::Int | Kind::Long => logical.format_number(self.read_long()?),
            _ => logical.format_bytes(self.read_bytes(id)?),
        };
        if let Some(json) = json {
            self.output.push_str(&json);
            return Ok(());
        }
        self.input = start;
        self.output.push('{');
        write_key(&mut self.output, RAW_KEY);
        self.decode_scalar(id)?;
        self.output.push('}');
        Ok(())
    }

    fn decode_scalar(&mut self, id: TypeId) -> Result<(), SchemaError> {
        let schema = self.schema;
        let kind = &schema.types[id].kind;
        match kind {
            Kind::Boolean => match self.read_array()? {
                [0] => self.output.push_str("false"),
                [1] => self.output.push_str("true"),
                [byte] => return Err(SchemaError(format!("{byte} is not a boolean"))),
            },
            Kind::Int | Kind::Long => {
                let value = self.read_long()?;
                if *kind == Kind::Int && i32::try_from(value).is_err() {
                    return Err(SchemaError(format!("{value} is not an int")));
                }
                self.output.push_str(&value.to_string());
            }
            Kind::Float => self.read_array().map(|bytes| write_float(&mut self.output, f32::from_le_bytes(bytes)))?,
            Kind::Double => self.read_array().map(|bytes| write_float(&mut self.output, f64::from_le_bytes(bytes)))?,
            Kind::Bytes | Kind::Fixed(_) => self.decode_bytes(id)?,
            Kind::String => self.decode_string()?,
            Kind::Enum(enumeration) => {
                let symbol = self.read_choice(&enumeration.symbols, "enum symbol")?;
                write_string(&mut self.output, symbol);
            }
            _ => self.output.push_str("null"),
        }
        Ok(())
    }

    /// Decodes an array or a map, which is a sequence of blocks that ends with an empty one.
    fn decode_blocks(&mut self, element: TypeId, is_map: bool, depth: usize) -> Result<(), SchemaError> {
        self.output.push(if is_map { '{' } else { '[' });
        loop {
            let count = self.read_long()?;
            if count == 0 {
                self.output.push(if is_map { '}' } else { ']' });
                return Ok(());
            }
            if count < 0 {
                // A negative count is followed by the size of the block, which only helps to skip it.
                self.read_length()?;
            }
            // An item can take no bytes, so the end of the data would not stop a count that is far too large.
            if !self.budget.can_afford(count.unsigned_abs()) {
                return Err(SchemaError(format!("a block of {} items exceeds the limit", count.unsigned_abs())));
            }
            for _ in 0..count.unsigned_abs() {
                write_separator(&mut self.output);
                if is_map {
                    self.decode_string()?;
                    self.output.push(':');
                }
                self.decode_value(element, depth)?;
            }
        }
    }

    fn decode_string(&mut self) -> Result<(), SchemaError> {
        let bytes = self.read_length().and_then(|length| self.read(length))?;
        write_string(&mut self.output, &String::from_utf8_lossy(bytes));
        Ok(())
    }

    /// Writes each byte as the character with the same code.
    fn decode_bytes(&mut self, id: TypeId) -> Result<(), SchemaError> {
        let text: String = self.read_bytes(id)?.iter().copied().map(char::from).collect();
        write_string(&mut self.output, &text);
        self.check_size(0)
    }

    /// Reads the content of a `bytes`, a `fixed` or a `string`.
    fn read_bytes(&mut self, id: TypeId) -> Result<&'a [u8], SchemaError> {
        let length = match self.schema.types[id].kind {
            Kind::Fixed(size) => size,
            // Confluent's serializers write no length if the entire schema is `bytes`.
            Kind::Bytes if id == self.schema.root => self.input.len(),
            _ => self.read_length()?,
        };
        self.read(length)
    }

    fn read_choice<'b, T>(&mut self, choices: &'b [T], noun: &str) -> Result<&'b T, SchemaError> {
        let index = self.read_long()?;
        let choice = usize::try_from(index).ok().and_then(|index| choices.get(index));
        choice.ok_or_else(|| SchemaError(format!("there is no {noun} with index {index}")))
    }

    fn read_length(&mut self) -> Result<usize, SchemaError> {
        let length = self.read_long()?;
        usize::try_from(length).map_err(|_| SchemaError(format!("the length {length} is negative")))
    }

    /// Reads a variable-length integer in zigzag encoding.
    fn read_long(&mut self) -> Result<i64, SchemaError> {
        let mut bits = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.read_array()?;
            bits |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((bits >> 1) as i64 ^ -((bits & 1) as i64));
            }
        }
        Err(SchemaError("an integer has more than 10 bytes".to_owned()))
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], SchemaError> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.read(N)?);
        Ok(bytes)
    }

    fn read(&mut self, length: usize) -> Result<&'a [u8], SchemaError> {
        let bytes = self.input.split_off(..length).ok_or_else(|| SchemaError("the data ends too early".to_owned()))?;
        self.check_size(length)?;
        Ok(bytes)
    }

    fn check_size(&self, pending_bytes: usize) -> Result<(), SchemaError> {
        if self.output.len() + pending_bytes > MAX_DECODED_RECORD_BYTES {
            return Err(SchemaError(format!("the JSON text exceeds the limit of {MAX_DECODED_RECORD_BYTES} bytes")));
        }
        Ok(())
    }
}
