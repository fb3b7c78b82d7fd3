//! Typed access to a parsed TOML document, with errors that know their position.
//!
//! An error never quotes a value, because a user may have put a password in the wrong place.

use toml::de::{DeTable, DeValue};

use crate::base::quote::excerpt;
use crate::base::spelling::nearest;
use crate::config::to_property_value;

/// Something that is wrong with the file.
pub(super) struct Problem {
    /// The position in the file, in bytes.
    pub offset: usize,
    pub message: String,
}

/// A key with its value. The items of an array have the name of that array.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub name: &'a str,
    offset: usize,
    value: &'a DeValue<'a>,
}

impl<'a> Field<'a> {
    pub(super) fn problem(self, message: impl Into<String>) -> Problem {
        Problem { offset: self.offset, message: message.into() }
    }

    fn expected(self, what: &str) -> Problem {
        self.problem(format!("{} must be {what}", excerpt(self.name)))
    }

    pub(super) fn is_table(self) -> bool {
        matches!(self.value, DeValue::Table(_))
    }

    pub(super) fn text(self) -> Result<&'a str, Problem> {
        match self.value {
            DeValue::String(text) if !text.is_empty() => Ok(&**text),
            _ => Err(self.expected("a string that is not empty")),
        }
    }

    /// Returns the one of `choices` that the value names, in upper or lower case.
    pub(super) fn choice(self, choices: &[&str]) -> Result<String, Problem> {
        let text = self.text()?;
        let found = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
        found.map(|choice| (*choice).to_owned()).ok_or_else(|| self.expected(&format!("one of {}", choices.join(", "))))
    }

    /// Returns the value as it would be written in a properties file.
    pub(super) fn setting(self) -> Result<String, Problem> {
        to_property_value(self.value).ok_or_else(|| self.expected("a string, a number, a boolean or a list of these"))
    }

    pub(super) fn items(self) -> Result<Vec<Self>, Problem> {
        let DeValue::Array(items) = self.value else { return Err(self.expected("a list")) };
        let mut fields = Vec::new();
        for item in items {
            fields.push(Self { name: self.name, offset: item.span().start, value: item.get_ref() });
        }
        Ok(fields)
    }

    /// Returns the fields of a table whose keys the user chooses.
    pub(super) fn entries(self) -> Result<Vec<Self>, Problem> {
        match self.value {
            DeValue::Table(table) => Ok(list_fields(table)),
            _ => Err(self.expected("a table")),
        }
    }

    /// Returns a table that may have only the keys in `known`.
    pub(super) fn table(self, known: &[&str]) -> Result<Table<'a>, Problem> {
        let fields = self.entries()?;
        match fields.iter().find(|field| !known.contains(&field.name)) {
            Some(field) => Err(field.unknown(known)),
            None => Ok(Table(fields)),
        }
    }

    /// Returns the error for a key that is not one of `known`.
    pub(super) fn unknown(self, known: &[&str]) -> Problem {
        let advice = match nearest(self.name, known.iter().copied()) {
            Some(similar) => format!("did you mean {similar}?"),
            None if self.name == "password" => "use password_file or password_env".to_owned(),
            None if self.is_table() => format!("expected {}, or quotes around a name with dots", known.join(", ")),
            None => format!("expected {}", known.join(", ")),
        };
        self.problem(format!("unknown key {}; {advice}", excerpt(self.name)))
    }
}

pub(super) fn list_fields<'a>(table: &'a DeTable<'a>) -> Vec<Field<'a>> {
    let mut fields = Vec::new();
    for (key, value) in table {
        let name: &str = key.get_ref();
        fields.push(Field { name, offset: key.span().start, value: value.get_ref() });
    }
    fields
}

/// A table whose keys have been checked. All of them are optional.
pub(super) struct Table<'a>(Vec<Field<'a>>);

impl<'a> Table<'a> {
    pub(super) fn get(&self, name: &str) -> Option<Field<'a>> {
        self.0.iter().copied().find(|field| field.name == name)
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<&'a str>, Problem> {
        self.get(name).map(Field::text).transpose()
    }

    pub(super) fn choice(&self, name: &str, choices: &[&str]) -> Result<Option<String>, Problem> {
        self.get(name).map(|field| field.choice(choices)).transpose()
    }

    pub(super) fn items(&self, name: &str) -> Result<Vec<Field<'a>>, Problem> {
        self.get(name).map_or(Ok(Vec::new()), Field::items)
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool, Problem> {
        let Some(field) = self.get(name) else { return Ok(false) };
        match field.value {
            DeValue::Boolean(flag) => Ok(*flag),
            _ => Err(field.expected("true or false")),
        }
    }

    pub(super) fn count(&self, name: &str) -> Result<Option<i32>, Problem> {
        let Some(field) = self.get(name) else { return Ok(None) };
        let number = match field.value {
            DeValue::Integer(number) => i32::from_str_radix(number.as_str(), number.radix()).ok(),
            _ => None,
        };
        number.filter(|number| *number > 0).map(Some).ok_or_else(|| field.expected("a whole number, at least 1"))
    }
}
