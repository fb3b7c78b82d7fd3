//! The syntax tree of a `.wire` file.

/// One API: a request and its response.
#[derive(Debug)]
pub struct Api {
    /// The comment at the top of the file.
    pub doc: Vec<String>,
    pub line: usize,
    pub key: i16,
    pub name: String,
    /// The versions that ApiVersions reports. By default, these are the supported versions.
    pub advertised: Versions,
    pub served_by: ServedBy,
    pub request: Vec<Field>,
    pub response: Vec<Field>,
    /// The versions and struct definitions shared by the request and the response.
    pub scope: Scope,
}

/// A record type of an internal topic.
#[derive(Debug)]
pub struct RecordType {
    /// The comment at the top of the file.
    pub doc: Vec<String>,
    pub line: usize,
    pub name: String,
    pub key: RecordPart,
    pub value: RecordPart,
}

/// The schema of a record's key or value. Both are encoded as an int16 followed by fields. A key starts with the record
/// type number, and a value starts with its version.
#[derive(Debug)]
pub struct RecordPart {
    pub fields: Vec<Field>,
    pub scope: Scope,
    /// The schema version in which this key or value is written by default.
    pub written: i16,
}

/// The supported versions of a message or record, and the structs that its fields can refer to.
#[derive(Debug)]
pub struct Scope {
    pub versions: Versions,
    /// The first version with compact encodings and tagged fields.
    pub flexible_from: Option<i16>,
    /// The struct definitions, in order of appearance.
    pub structs: Vec<Struct>,
}

/// The role in the cluster that handles a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServedBy {
    Broker,
    Leader,
    Coordinator,
    Controller,
}

#[derive(Debug)]
pub struct Struct {
    pub line: usize,
    pub name: String,
    pub fields: Vec<Field>,
    /// Whether the struct is defined in the request section.
    pub in_request: bool,
}

#[derive(Debug)]
pub struct Field {
    pub line: usize,
    pub doc: Vec<String>,
    pub name: String,
    pub kind: Kind,
    pub versions: Versions,
    pub nullable: Option<Versions>,
    pub tag: Option<u32>,
    /// The default value as written in the schema. `None` means zero, false, empty or null.
    pub default: Option<String>,
    pub must: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    Bool,
    Int8,
    Int16,
    Uint16,
    Int32,
    Int64,
    Float64,
    Uuid,
    String,
    Bytes,
    Records,
    Error,
    Struct(String),
    Array(Box<Self>),
}

impl Kind {
    /// Returns the element type if this is an array type, and otherwise `self`.
    pub fn element(&self) -> &Self {
        match self {
            Self::Array(element) => element,
            other => other,
        }
    }

    /// Returns the struct name if this kind is a struct or an array of structs.
    pub fn structure(&self) -> Option<&str> {
        match self.element() {
            Self::Struct(name) => Some(name),
            _ => None,
        }
    }
}

/// The keywords for the built-in types.
pub const KINDS: [(&str, Kind); 12] = [
    ("bool", Kind::Bool),
    ("int8", Kind::Int8),
    ("int16", Kind::Int16),
    ("uint16", Kind::Uint16),
    ("int32", Kind::Int32),
    ("int64", Kind::Int64),
    ("float64", Kind::Float64),
    ("uuid", Kind::Uuid),
    ("string", Kind::String),
    ("bytes", Kind::Bytes),
    ("records", Kind::Records),
    ("error", Kind::Error),
];

/// An inclusive range of versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    pub first: i16,
    pub last: i16,
}

impl Versions {
    pub fn contains(self, version: i16) -> bool {
        (self.first..=self.last).contains(&version)
    }

    pub fn covers(self, other: Self) -> bool {
        self.first <= other.first && other.last <= self.last
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    pub fn each(self) -> impl Iterator<Item = i16> {
        self.first..=self.last
    }
}

impl Api {
    pub fn module(&self) -> String {
        snake_case(&self.name)
    }
}

impl RecordType {
    pub fn module(&self) -> String {
        snake_case(&self.name)
    }

    /// Returns the record type numbers that a key of this type can start with.
    pub fn keys(&self) -> Versions {
        self.key.scope.versions
    }
}

/// Converts a name such as `DeleteRecords` to its file and module name, `delete_records`.
fn snake_case(name: &str) -> String {
    let mut module = String::new();
    for (index, character) in name.char_indices() {
        if character.is_ascii_uppercase() && index > 0 {
            module.push('_');
        }
        module.push(character.to_ascii_lowercase());
    }
    module
}

impl Scope {
    pub fn is_flexible(&self, version: i16) -> bool {
        self.flexible_from.is_some_and(|from| version >= from)
    }

    pub fn find(&self, name: &str) -> Option<&Struct> {
        self.structs.iter().find(|known| known.name == name)
    }

    /// Returns the smallest encoded size of a field type in `versions`. Used to reject impossible array lengths.
    pub fn min_bytes(&self, kind: &Kind, versions: Versions) -> usize {
        versions.each().map(|version| self.min_bytes_in(kind, version)).min().unwrap_or(0)
    }

    fn min_bytes_in(&self, kind: &Kind, version: i16) -> usize {
        let compact = self.is_flexible(version);
        match kind {
            Kind::Bool | Kind::Int8 => 1,
            Kind::Int16 | Kind::Uint16 | Kind::Error => 2,
            Kind::Int32 => 4,
            Kind::Int64 | Kind::Float64 => 8,
            Kind::Uuid => 16,
            Kind::String => {
                if compact {
                    1
                } else {
                    2
                }
            }
            Kind::Bytes | Kind::Records | Kind::Array(_) => {
                if compact {
                    1
                } else {
                    4
                }
            }
            Kind::Struct(name) => {
                let fields = self.find(name).map_or(&[][..], |found| &found.fields);
                let present = fields.iter().filter(|field| field.tag.is_none() && field.versions.contains(version));
                present.map(|field| self.min_field_bytes(field, version)).sum::<usize>() + usize::from(compact)
            }
        }
    }

    fn min_field_bytes(&self, field: &Field, version: i16) -> usize {
        match field.kind {
            Kind::Struct(_) if field.nullable.is_some() => 1, // null is encoded as a single byte
            _ => self.min_bytes_in(&field.kind, version),
        }
    }
}
