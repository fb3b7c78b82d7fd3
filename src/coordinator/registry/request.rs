//! Routes a request by its method and path, and parses its query.

use bytes::Bytes;

use super::outcome::{Response, code, fail};

/// Maximum length of a subject's name in the schema registry.
pub(super) const MAX_SUBJECT_BYTES: usize = 1024;

/// Maximum number of parameters in a query. Only a search by metadata has more than a few: two for each property.
pub(super) const MAX_QUERY_PARAMETERS: usize = 256;

/// The version number that means the latest version.
pub(super) const LATEST: i32 = -1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Constant(&'static str),
    GetSchema,
    GetSchemaByGuid,
    ListSchemas,
    ListIdSubjects,
    ListIdVersions,
    ListSubjects,
    ListSummaries,
    ListVersions,
    ListReferrers,
    GetVersion,
    FindByMetadata,
    LookUp,
    CheckCompatibility,
    GetConfig,
    GetMode,
    Register,
    DeleteSubject,
    DeleteVersion,
    SetConfig,
    SetMode,
    DeleteConfig,
    DeleteMode,
}

/// The method, the path, the route and the name in metrics of every endpoint.
const ENDPOINTS: &[(&str, &str, Route, &str)] = &[
    ("GET", "schemas/ids/{id}", Route::GetSchema, "get_schema"),
    ("GET", "schemas/ids/{id}/{schema}", Route::GetSchema, "get_schema"),
    ("GET", "schemas/ids/{id}/subjects", Route::ListIdSubjects, "list_schema_uses"),
    ("GET", "schemas/ids/{id}/versions", Route::ListIdVersions, "list_schema_uses"),
    ("GET", "schemas/guids/{guid}", Route::GetSchemaByGuid, "get_schema"),
    ("GET", "schemas/types", Route::Constant(r#"["JSON","PROTOBUF","AVRO"]"#), "list_types"),
    ("GET", "schemas", Route::ListSchemas, "list_schemas"),
    ("GET", "subjects", Route::ListSubjects, "list_subjects"),
    ("GET", "subject-summaries", Route::ListSummaries, "list_subjects"),
    ("POST", "subjects/{subject}", Route::LookUp, "look_up"),
    ("DELETE", "subjects/{subject}", Route::DeleteSubject, "delete_subject"),
    ("GET", "subjects/{subject}/metadata", Route::FindByMetadata, "get_version"),
    ("GET", "subjects/{subject}/versions", Route::ListVersions, "list_versions"),
    ("POST", "subjects/{subject}/versions", Route::Register, "register"),
    ("GET", "subjects/{subject}/versions/{version}", Route::GetVersion, "get_version"),
    ("DELETE", "subjects/{subject}/versions/{version}", Route::DeleteVersion, "delete_version"),
    ("GET", "subjects/{subject}/versions/{version}/{schema}", Route::GetVersion, "get_version"),
    ("GET", "subjects/{subject}/versions/{version}/referencedby", Route::ListReferrers, "list_referrers"),
    ("POST", "compatibility/subjects/{subject}/versions", Route::CheckCompatibility, "check_compatibility"),
    ("POST", "compatibility/subjects/{subject}/versions/{version}", Route::CheckCompatibility, "check_compatibility"),
    ("GET", "config", Route::GetConfig, "get_config"),
    ("PUT", "config", Route::SetConfig, "set_config"),
    ("DELETE", "config", Route::DeleteConfig, "delete_config"),
    ("GET", "config/{subject}", Route::GetConfig, "get_config"),
    ("PUT", "config/{subject}", Route::SetConfig, "set_config"),
    ("DELETE", "config/{subject}", Route::DeleteConfig, "delete_config"),
    ("GET", "mode", Route::GetMode, "get_mode"),
    ("PUT", "mode", Route::SetMode, "set_mode"),
    ("DELETE", "mode", Route::DeleteMode, "delete_mode"),
    ("GET", "mode/{subject}", Route::GetMode, "get_mode"),
    ("PUT", "mode/{subject}", Route::SetMode, "set_mode"),
    ("DELETE", "mode/{subject}", Route::DeleteMode, "delete_mode"),
    ("GET", "contexts", Route::Constant(r#"["."]"#), "list_contexts"),
    ("GET", "", Route::Constant("{}"), "root"),
    ("POST", "", Route::Constant("{}"), "root"),
];

/// A REST request whose path and query have been parsed. Its body is parsed by `Registry::handle`.
#[derive(Clone, Debug)]
pub struct Request {
    pub(super) route: Route,
    name: &'static str,
    /// The subject in the path, or else the one in the `subject` parameter of a request for an id.
    pub(super) subject: Option<String>,
    pub(super) version: Option<i32>,
    pub(super) id: i32,
    pub(super) guid: String,
    /// Set if the path ends with `/schema`, so that the response is the schema's text.
    pub(super) wants_text: bool,
    /// Set if the path starts with `/dry-run`, so that nothing is appended. The admin API uses this extension.
    pub(super) is_dry_run: bool,
    /// The parameters `deleted` and `deletedOnly`. They are parsed once, because a list needs them for every item.
    pub(super) includes_deleted: bool,
    pub(super) is_deleted_only: bool,
    query: Vec<(String, String)>,
    pub(super) body: Bytes,
}

/// The place where a request can be handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    /// The response does not depend on the state (`/`, `/schemas/types`). Any node answers with an empty `Registry`.
    Static,
    /// A schema by its id or GUID. It never changes, so any replica may send a 200 response. `needs_worker` is set if
    /// the schema must be parsed (`format=serialized`); otherwise `Registry::is_quick_lookup` decides.
    ById { needs_worker: bool },
    /// Any other request that appends nothing. The leader handles it on a worker.
    Read,
    /// A request that may append. The leader handles it on a worker.
    Write,
}

impl Request {
    /// Returns the method and the path of every endpoint. A segment in braces, such as `{subject}`, is a parameter.
    pub fn endpoints() -> impl Iterator<Item = (&'static str, &'static str)> {
        ENDPOINTS.iter().map(|&(method, path, ..)| (method, path))
    }

    /// Routes a request. `target` is the percent-encoded path and query. It is cheap. Fails with 400, 404, 405 or 422.
    pub fn parse(method: &str, target: &str, body: Bytes) -> Result<Self, Response> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (path, is_dry_run) = path.strip_prefix("/dry-run/").map_or((path, false), |rest| (rest, true));
        let mut path = path.trim_matches('/');
        if let Some((context, rest)) = path.strip_prefix("contexts/").and_then(|rest| rest.split_once('/')) {
            if !matches!(&*percent_decode(context)?, "." | ":.:") {
                return reject_context();
            }
            path = rest;
        }
        let mut endpoints = ENDPOINTS.iter().filter(|endpoint| path_matches(endpoint.1, path)).peekable();
        if endpoints.peek().is_none() {
            return fail(404, "HTTP 404 Not Found");
        }
        let Some(&(_, pattern, route, name)) = endpoints.find(|endpoint| endpoint.0 == method) else {
            return fail(405, "HTTP 405 Method Not Allowed");
        };
        let mut request = Self {
            route,
            name,
            subject: None,
            version: None,
            id: 0,
            guid: String::new(),
            wants_text: false,
            is_dry_run,
            includes_deleted: false,
            is_deleted_only: false,
            query: parse_query(query)?,
            body,
        };
        request.includes_deleted = request.flag("deleted");
        request.is_deleted_only = request.flag("deletedOnly");
        for (expected, segment) in pattern.split('/').zip(path.split('/')) {
            match expected {
                "{subject}" => request.subject = Some(parse_subject(&percent_decode(segment)?)?.to_owned()),
                "{version}" => request.version = Some(parse_version(&percent_decode(segment)?)?),
                "{id}" => {
                    request.id = segment.parse().or_else(|_| fail(404, "HTTP 404 Not Found"))?;
                    request.subject = request.parameter("subject").map(strip_context).transpose()?.map(str::to_owned);
                }
                "{guid}" => request.guid = segment.to_ascii_lowercase(),
                "{schema}" => request.wants_text = true,
                _ => {}
            }
        }
        Ok(request)
    }

    pub fn kind(&self) -> RequestKind {
        match self.route {
            Route::Constant(_) => RequestKind::Static,
            Route::GetSchema | Route::GetSchemaByGuid if !self.flag("fetchMaxId") => {
                RequestKind::ById { needs_worker: self.wants_serialized() }
            }
            Route::Register | Route::DeleteSubject | Route::DeleteVersion => RequestKind::Write,
            Route::SetConfig | Route::SetMode | Route::DeleteConfig | Route::DeleteMode => RequestKind::Write,
            _ => RequestKind::Read,
        }
    }

    /// Returns whether the response is a list, which can be much larger than one schema.
    pub fn is_list(&self) -> bool {
        use Route::{
            ListIdSubjects, ListIdVersions, ListReferrers, ListSchemas, ListSubjects, ListSummaries, ListVersions,
        };
        matches!(
            self.route,
            ListSchemas | ListIdSubjects | ListIdVersions | ListSubjects | ListSummaries | ListVersions | ListReferrers
        )
    }

    /// Returns a name for metrics from a small fixed set, such as `get_schema` or `register`.
    pub fn name(&self) -> &'static str {
        self.name
    }

    pub fn subject(&self) -> Option<&str> {
        self.subject.as_deref()
    }

    pub fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    pub(super) fn parameters(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |parameter| parameter.0 == name).map(|parameter| parameter.1.as_str())
    }

    pub(super) fn parameter(&self, name: &'static str) -> Option<&str> {
        self.parameters(name).next()
    }

    pub(super) fn flag(&self, name: &'static str) -> bool {
        self.parameter(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub(super) fn wants_serialized(&self) -> bool {
        self.parameter("format").is_some_and(|value| value.eq_ignore_ascii_case("serialized"))
    }
}

fn path_matches(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let matches = |expected: &str, segment: &str| match expected {
        "{schema}" => segment == "schema",
        _ => expected == segment || expected.starts_with('{'),
    };
    pattern.split('/').all(|expected| segments.next().is_some_and(|segment| matches(expected, segment)))
        && segments.next().is_none()
}

fn parse_query(query: &str) -> Result<Vec<(String, String)>, Response> {
    if query.split('&').nth(MAX_QUERY_PARAMETERS).is_some() {
        return fail(code::BAD_REQUEST, format!("The URL has more than {MAX_QUERY_PARAMETERS} parameters."));
    }
    let parameters = query.split('&').filter_map(|parameter| parameter.split_once('='));
    parameters.map(|(name, value)| Ok((name.to_owned(), percent_decode(&value.replace('+', " "))?))).collect()
}

fn percent_decode(text: &str) -> Result<String, Response> {
    let decode = || {
        let mut input = text.bytes();
        let mut output = Vec::new();
        while let Some(byte) = input.next() {
            let mut digit = || char::from(input.next()?).to_digit(16);
            output.push(if byte == b'%' { u8::try_from(digit()? * 16 + digit()?).ok()? } else { byte });
        }
        String::from_utf8(output).ok()
    };
    decode().ok_or_else(|| Response::error(code::BAD_REQUEST, "The URL is not valid percent-encoded UTF-8."))
}

fn parse_version(text: &str) -> Result<i32, Response> {
    match text.trim().parse() {
        Ok(number @ (LATEST | 1..)) => Ok(number),
        _ if text.eq_ignore_ascii_case("latest") => Ok(LATEST),
        _ => fail(
            code::INVALID_VERSION,
            format!(
                "The specified version '{text}' is not a valid version id. \
                 Allowed values are between [1, 2^31-1] and the string \"latest\""
            ),
        ),
    }
}

/// Validates the name of a subject, and removes the prefix of the default context.
pub(super) fn parse_subject(name: &str) -> Result<&str, Response> {
    let name = strip_context(name)?;
    if name.is_empty() || name.len() > MAX_SUBJECT_BYTES || name.contains(char::is_control) {
        let rule = format!("A subject must have 1 to {MAX_SUBJECT_BYTES} bytes and no control characters.");
        return fail(code::INVALID_SUBJECT, rule);
    }
    Ok(name)
}

/// Removes the prefix that means the default context or all contexts, and rejects any other context.
pub(super) fn strip_context(name: &str) -> Result<&str, Response> {
    let name = name.strip_prefix(":.:").or_else(|| name.strip_prefix(":*:")).unwrap_or(name);
    if name.starts_with(":.") { reject_context() } else { Ok(name) }
}

fn reject_context<T>() -> Result<T, Response> {
    fail(code::INVALID_SUBJECT, "This registry supports only the default context.")
}
