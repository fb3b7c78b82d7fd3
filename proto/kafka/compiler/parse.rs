//! Parses the text of a `.wire` file into an [`Api`] or a [`RecordType`].

use std::iter::Peekable;
use std::vec::IntoIter;

use super::schema::{Api, Field, KINDS, Kind, RecordPart, RecordType, Scope, ServedBy, Struct, Versions};

/// A parse result. The error is a 1-based line number and a message.
type Result<T> = std::result::Result<T, (usize, String)>;

/// The number of spaces per nesting level.
const INDENT: usize = 2;

/// A line of a `.wire` file that is neither blank nor only a comment. Holds its words and its documentation.
struct Line<'a> {
    number: usize,
    depth: usize,
    words: Vec<&'a str>,
    doc: Vec<String>,
}

pub fn api(text: &str) -> Result<Api> {
    let (head, mut lines) = split_first_line(text)?;
    let mut api = parse_api_line(&head)?;
    api.request = parse_section("request", true, &mut lines, &mut api.scope)?;
    api.response = parse_section("response", false, &mut lines, &mut api.scope)?;
    expect_end(lines)?;
    Ok(api)
}

pub fn record_type(text: &str) -> Result<RecordType> {
    let (head, mut lines) = split_first_line(text)?;
    let mut record_type = parse_record_line(&head)?;
    for (name, data) in [("key", &mut record_type.key), ("value", &mut record_type.value)] {
        data.fields = parse_section(name, true, &mut lines, &mut data.scope)?;
    }
    expect_end(lines)?;
    Ok(record_type)
}

/// An iterator over the lines of a `.wire` file that follow its header (the `api` or `record` line).
type Lines<'a> = Peekable<IntoIter<Line<'a>>>;

fn split_first_line(text: &str) -> Result<(Line<'_>, Lines<'_>)> {
    let mut lines = lines(text)?.into_iter().peekable();
    match lines.next() {
        Some(head) => Ok((head, lines)),
        None => Err((1, "the file is empty: expected an `api` or `record` line".to_owned())),
    }
}

/// Parses one section of a `.wire` file, such as `request` or `response`: its heading and the fields below it.
fn parse_section(name: &str, in_request: bool, lines: &mut Lines<'_>, scope: &mut Scope) -> Result<Vec<Field>> {
    match lines.next() {
        Some(line) if line.depth == 0 && line.words == [name] => {
            FieldParser { lines, in_request, scope }.parse_fields(1)
        }
        Some(line) => Err((line.number, format!("expected the line `{name}`"))),
        None => Err((1, format!("missing `{name}` section"))),
    }
}

fn expect_end(mut lines: Lines<'_>) -> Result<()> {
    lines.next().map_or(Ok(()), |line| Err((line.number, "unexpected line after the last section".to_owned())))
}

fn lines(text: &str) -> Result<Vec<Line<'_>>> {
    let mut lines = Vec::new();
    let mut pending_doc = Vec::new();
    for (number, raw) in (1..).zip(text.lines()) {
        let (code, comment) = match raw.split_once('#') {
            Some((code, comment)) => (code, Some(comment.trim().to_owned())),
            None => (raw, None),
        };
        let words: Vec<&str> = code.split_whitespace().collect();
        if words.is_empty() {
            pending_doc.extend(comment);
            continue;
        }
        let spaces = code.len() - code.trim_start_matches(' ').len();
        if code.contains('\t') || spaces % INDENT != 0 {
            return Err((number, format!("indentation must be a multiple of {INDENT} spaces, without tabs")));
        }
        let mut doc = std::mem::take(&mut pending_doc);
        doc.extend(comment);
        lines.push(Line { number, depth: spaces / INDENT, words, doc });
    }
    Ok(lines)
}

const API_SYNTAX: &str = "api KEY NAME versions A-B flexible N+|none \
                    served by broker|leader|coordinator|controller [advertised A-B]";

fn parse_api_line(line: &Line<'_>) -> Result<Api> {
    let error = |message: &str| (line.number, format!("{message}: expected `{API_SYNTAX}`"));
    let (versions, flexible, served_by, advertised) = match line.words[..] {
        ["api", _, _, "versions", versions, "flexible", flexible, "served", "by", role] => {
            (versions, flexible, role, versions)
        }
        ["api", _, _, "versions", versions, "flexible", flexible, "served", "by", role, "advertised", advertised] => {
            (versions, flexible, role, advertised)
        }
        _ => return Err(error("invalid `api` line")),
    };
    let versions = range(versions, None).ok_or_else(|| error("invalid version range"))?;
    Ok(Api {
        doc: line.doc.clone(),
        line: line.number,
        key: line.words[1].parse().map_err(|_| error("invalid API key"))?,
        name: line.words[2].to_owned(),
        advertised: range(advertised, None).ok_or_else(|| error("invalid advertised version range"))?,
        served_by: match served_by {
            "broker" => ServedBy::Broker,
            "leader" => ServedBy::Leader,
            "coordinator" => ServedBy::Coordinator,
            "controller" => ServedBy::Controller,
            _ => return Err(error("unknown `served by` role")),
        },
        request: Vec::new(),
        response: Vec::new(),
        scope: scope(versions, flexible).ok_or_else(|| error("invalid `flexible` version"))?,
    })
}

const RECORD_SYNTAX: &str = "record KEY NAME versions A-B flexible N+|none [written N]";

fn parse_record_line(line: &Line<'_>) -> Result<RecordType> {
    let error = |message: &str| (line.number, format!("{message}: expected `{RECORD_SYNTAX}`"));
    let (key, name, versions, flexible, written) = match line.words[..] {
        ["record", key, name, "versions", versions, "flexible", flexible] => (key, name, versions, flexible, None),
        ["record", key, name, "versions", versions, "flexible", flexible, "written", written] => {
            (key, name, versions, flexible, Some(written))
        }
        _ => return Err(error("invalid `record` line")),
    };
    let keys = range(key, None).ok_or_else(|| error("invalid record key"))?;
    let versions = range(versions, None).ok_or_else(|| error("invalid version range"))?;
    let written = written.map_or(Ok(versions.last), str::parse).map_err(|_| error("invalid `written` version"))?;
    let value_scope = scope(versions, flexible).ok_or_else(|| error("invalid `flexible` version"))?;
    let key_scope = Scope { versions: keys, flexible_from: None, structs: Vec::new() };
    Ok(RecordType {
        doc: line.doc.clone(),
        line: line.number,
        name: name.to_owned(),
        key: RecordPart { fields: Vec::new(), scope: key_scope, written: keys.last },
        value: RecordPart { fields: Vec::new(), scope: value_scope, written },
    })
}

fn scope(versions: Versions, flexible: &str) -> Option<Scope> {
    let flexible_from = match flexible {
        "none" => None,
        _ => Some(range(flexible, Some(versions.last))?.first),
    };
    Some(Scope { versions, flexible_from, structs: Vec::new() })
}

/// A parser for the fields in one section of a `.wire` file, such as `request`. It also collects struct definitions.
struct FieldParser<'f, 'a> {
    lines: &'f mut Lines<'a>,
    in_request: bool,
    scope: &'f mut Scope,
}

impl FieldParser<'_, '_> {
    fn parse_fields(&mut self, depth: usize) -> Result<Vec<Field>> {
        let mut fields = Vec::new();
        while let Some(line) = self.lines.next_if(|line| line.depth >= depth) {
            if line.depth > depth {
                return Err((
                    line.number,
                    "unexpected indentation: only the fields of a struct are nested, by one level".to_owned(),
                ));
            }
            let field = parse_field(&line, self.scope.versions)?;
            if let Some(name) = field.kind.structure()
                && self.lines.peek().is_some_and(|next| next.depth > depth)
            {
                self.parse_struct(name, field.line, depth + 1)?;
            }
            fields.push(field);
        }
        Ok(fields)
    }

    /// Parses a struct definition and adds it to `scope`. Its nested structs are added after it.
    fn parse_struct(&mut self, name: &str, line: usize, depth: usize) -> Result<()> {
        let structs = &mut self.scope.structs;
        if structs.iter().any(|known| known.name == name) {
            return Err((line, format!("{name} is defined twice: omit its fields here, or choose another name")));
        }
        let index = structs.len();
        structs.push(Struct { line, name: name.to_owned(), fields: Vec::new(), in_request: self.in_request });
        self.scope.structs[index].fields = self.parse_fields(depth)?;
        Ok(())
    }
}

const FIELD_SYNTAX: &str = "NAME TYPE [VERSIONS] [nullable VERSIONS] [tag N] [= DEFAULT] [must]";

fn parse_field(line: &Line<'_>, within: Versions) -> Result<Field> {
    let error = |message: String| (line.number, format!("{message}: expected `{FIELD_SYNTAX}`"));
    let [name, kind, attributes @ ..] = &line.words[..] else {
        return Err(error(format!("`{}` has no type", line.words.join(" "))));
    };
    let (kind, always_nullable) = match kind.strip_suffix('?') {
        Some(kind) => (kind, true),
        None => (*kind, false),
    };
    let kind = match kind.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(element) => Kind::Array(Box::new(parse_simple_kind(element, line.number)?)),
        None => parse_simple_kind(kind, line.number)?,
    };
    let parse_versions = |text: &str| {
        let range = range(text, Some(within.last));
        range.ok_or_else(|| error(format!("invalid version range `{text}` (examples: 3+, 4-7)")))
    };

    let mut words = attributes.iter().copied().peekable();
    let versions = match words.next_if(|word| word.starts_with(|first: char| first.is_ascii_digit())) {
        Some(text) => parse_versions(text)?,
        None => within,
    };
    let mut nullable = always_nullable.then_some(versions);
    if words.next_if_eq(&"nullable").is_some() {
        nullable = Some(parse_versions(words.next().unwrap_or_default())?);
    }
    let mut tag = None;
    if words.next_if_eq(&"tag").is_some() {
        let number = words.next().unwrap_or_default();
        tag = Some(number.parse().map_err(|_| error(format!("invalid tag `{number}`")))?);
    }
    let mut default = None;
    if words.next_if_eq(&"=").is_some() {
        default = Some(words.next().ok_or_else(|| error("missing value after `=`".to_owned()))?.to_owned());
    }
    let must = words.next_if_eq(&"must").is_some();
    match words.next() {
        Some(word) => Err(error(format!("unexpected `{word}`"))),
        None => Ok(Field {
            line: line.number,
            doc: line.doc.clone(),
            name: (*name).to_owned(),
            kind,
            versions,
            nullable,
            tag,
            default,
            must,
        }),
    }
}

fn parse_simple_kind(word: &str, line: usize) -> Result<Kind> {
    if let Some((_, kind)) = KINDS.iter().find(|(name, _)| *name == word) {
        return Ok(kind.clone());
    }
    let is_name = word.starts_with(|first: char| first.is_ascii_uppercase()) && word.chars().all(char::is_alphanumeric);
    if is_name {
        return Ok(Kind::Struct(word.to_owned()));
    }
    let known: Vec<&str> = KINDS.iter().map(|(name, _)| *name).collect();
    let known = known.join(" ");
    Err((line, format!("unknown type `{word}`: expected one of {known}, a StructName, or one of these in [ ]")))
}

/// Parses a version range such as `4-7`, `7` or `4+`. A range with `+` ends at the version `open`, and is invalid if
/// `open` is `None`.
fn range(text: &str, open: Option<i16>) -> Option<Versions> {
    let (first, last) = match text.split_once('-') {
        Some((first, last)) => (first.parse().ok()?, last.parse().ok()?),
        None => match text.strip_suffix('+') {
            Some(first) => (first.parse().ok()?, open?),
            None => (text.parse().ok()?, text.parse().ok()?),
        },
    };
    (0 <= first && first <= last).then_some(Versions { first, last })
}
