//! Chooses the strings and the lengths of the lists of one request, in the same way for every port.
//!
//! A field is identified by its path, such as `topics[].configs[].value`.

use super::node::Fixture;
use super::values;

/// A request stops growing at about this size, which is below the limit of the Kafka port.
const MAX_REQUEST_BYTES: usize = 80 * super::MIB;

/// A request stops growing at this number of elements, which is above the limit of the Kafka port.
const MAX_ELEMENTS: usize = 1_000_000;

/// A field that can be filled.
pub enum Slot {
    Text { path: String, limit: usize },
    List { path: String },
}

impl Slot {
    pub fn path(&self) -> &str {
        match self {
            Self::Text { path, .. } | Self::List { path } => path,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Selection<'a> {
    #[default]
    None,
    One(&'a str),
    All,
}

impl Selection<'_> {
    fn contains(self, path: &str) -> bool {
        match self {
            Self::One(selected) => selected == path,
            other => other == Self::All,
        }
    }

    /// Returns whether the field at `path`, or one inside it, is selected.
    fn reaches(self, path: &str) -> bool {
        let Self::One(selected) = self else { return self == Self::All };
        selected.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    }
}

/// The text that follows the valid start of a long string.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Padding {
    #[default]
    Letters,
    /// Control characters, which escaping makes several times longer.
    Control,
    /// Spaces, which leave a number valid.
    Spaces,
    /// Further items of a setting that is a list.
    Items,
}

/// How the elements of a long list differ from each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Elements {
    #[default]
    Distinct,
    Repeated,
    Empty,
}

/// The fields that a request fills, and their sizes. The default is the smallest valid request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fill<'a> {
    pub texts: Selection<'a>,
    pub length: usize,
    pub padding: Padding,
    pub lists: Selection<'a>,
    pub count: usize,
    pub elements: Elements,
}

pub struct Filler<'a> {
    pub operation: &'a str,
    pub fixture: &'a Fixture,
    pub fill: Fill<'a>,
    /// The number of the request.
    pub serial: usize,
    /// The position in the innermost list, or 0 if its elements are all the same.
    pub index: usize,
    /// Whether the current element is as empty as its encoding allows.
    pub is_blank: bool,
    /// The fields so far, if this filler only surveys them.
    slots: Option<Vec<Slot>>,
    text_bytes: usize,
    element_count: usize,
}

impl<'a> Filler<'a> {
    pub fn new(operation: &'a str, fixture: &'a Fixture, fill: Fill<'a>, serial: usize) -> Self {
        let (index, text_bytes, element_count) = (0, 0, 0);
        Self { operation, fixture, fill, serial, index, is_blank: false, slots: None, text_bytes, element_count }
    }

    /// Returns all strings and lists that `encode` can put in a request.
    pub fn survey(operation: &'a str, fixture: &'a Fixture, encode: impl FnOnce(&mut Self)) -> Vec<Slot> {
        let fill = Fill { texts: Selection::All, lists: Selection::All, count: 1, ..Fill::default() };
        let mut filler = Self { slots: Some(Vec::new()), ..Self::new(operation, fixture, fill, 0) };
        encode(&mut filler);
        filler.slots.unwrap()
    }

    pub fn element_count(&self) -> usize {
        self.element_count
    }

    /// Returns whether the request needs the optional field at `path`, because it fills that field or a part of it.
    pub fn reaches(&self, path: &str) -> bool {
        self.fill.texts.reaches(path) || self.fill.lists.reaches(path)
    }

    /// Returns the string at `path`, whose encoding allows `limit` bytes.
    pub fn text(&mut self, path: &str, limit: usize) -> String {
        let valid = values::text(self, path);
        self.pad(path, valid, limit)
    }

    /// Returns the string at `path`, which starts with `text`.
    pub fn pad(&mut self, path: &str, mut text: String, limit: usize) -> String {
        if let Some(slots) = &mut self.slots {
            slots.push(Slot::Text { path: path.to_owned(), limit });
        }
        if self.is_blank {
            return String::new();
        }
        if self.fill.texts.contains(path) {
            let unit = match self.fill.padding {
                Padding::Letters => "x".to_owned(),
                Padding::Control => "\x01".to_owned(),
                Padding::Spaces => " ".to_owned(),
                Padding::Items => format!(",{text}"),
            };
            let missing = self.fill.length.min(limit).saturating_sub(text.len());
            text += &unit.repeat(missing / unit.len());
        }
        self.text_bytes += text.len();
        text
    }

    /// Returns the elements of the list at `path`. `element` gets the path of an element, which ends with `[]`.
    pub fn list<T>(&mut self, path: &str, mut element: impl FnMut(&mut Self, &str) -> T) -> Vec<T> {
        if let Some(slots) = &mut self.slots {
            slots.push(Slot::List { path: path.to_owned() });
        }
        if self.is_blank {
            return Vec::new();
        }
        let is_filled = self.fill.lists.contains(path);
        let is_needed = self.reaches(path) || !values::is_usually_empty(self.operation, path);
        let count = if is_filled { self.fill.count } else { usize::from(is_needed) };
        let element_path = format!("{path}[]");
        let outer_index = self.index;
        let mut elements = Vec::new();
        while elements.len() < count && self.text_bytes < MAX_REQUEST_BYTES && self.element_count < MAX_ELEMENTS {
            self.index = if self.fill.elements == Elements::Distinct { elements.len() } else { 0 };
            self.is_blank = is_filled && self.fill.elements == Elements::Empty;
            self.element_count += 1;
            elements.push(element(self, &element_path));
        }
        self.index = outer_index;
        self.is_blank = false;
        elements
    }
}

/// Returns the path of a field inside the structure at `path`.
pub fn join(path: &str, field: &str) -> String {
    if path.is_empty() { field.to_owned() } else { format!("{path}.{field}") }
}
