//! Checks the keywords of a schema, translates them into a [`Model`], and resolves references.

use std::collections::BTreeMap;

use super::model::{ALL_TYPES, ANYTHING, Argument, INTEGER, Kind, Model, NOTHING, Node, NodeId, TYPE_NAMES, Types};
use super::value::{Segment, canonical, compare_numbers, format_path, shorten, type_of};
use crate::schema::json::Json;
use crate::schema::limits::MAX_SCHEMA_DEPTH;
use crate::schema::{Budget, SchemaError};

type Result<T> = std::result::Result<T, SchemaError>;

/// The number of a draft, or its year from 2019 on.
type Draft = u16;

const DRAFTS: [(&str, Draft); 5] =
    [("draft-04", 4), ("draft-06", 6), ("draft-07", 7), ("2019-09", 2019), ("2020-12", 2020)];

/// Keywords whose value is a non-negative integer.
const COUNTS: [&str; 8] =
    ["maxLength", "minLength", "maxItems", "minItems", "maxProperties", "minProperties", "maxContains", "minContains"];

/// Returns whether a draft has a keyword. The keywords of other drafts are annotations.
fn has_keyword(draft: Draft, keyword: &str) -> bool {
    match keyword {
        "id" => draft == 4,
        "$id" | "const" | "contains" | "propertyNames" => draft >= 6,
        "if" | "then" | "else" => draft >= 7,
        "dependencies" => draft <= 7,
        "additionalItems" => draft <= 2019,
        "$recursiveRef" | "$recursiveAnchor" => draft == 2019,
        "$anchor" | "dependentRequired" | "dependentSchemas" | "maxContains" | "minContains" => draft >= 2019,
        "unevaluatedItems" | "unevaluatedProperties" => draft >= 2019,
        "prefixItems" | "$dynamicRef" | "$dynamicAnchor" => draft >= 2020,
        _ => true,
    }
}

/// Compiles the first of `documents`, which may refer to the others by name. All keys must be sorted.
pub(super) fn compile(documents: &[(&str, Json)], budget: &mut Budget) -> Result<Model> {
    let nodes = vec![Node::new(Kind::Plain, vec![]), Node { types: 0, ..Node::new(Kind::Plain, vec![]) }];
    let mut compiler = Compiler::new(nodes, budget);
    let default_draft = draft_of(&documents[0].1).unwrap_or(7);
    let mut roots = Vec::new();
    for (name, json) in documents {
        let uri = join_uri("", name.trim_end_matches('#'));
        let resource = compiler.resources.len();
        compiler.resources_by_uri.insert(uri.clone(), resource);
        compiler.resources.push(Resource { uri, json, draft: draft_of(json).unwrap_or(default_draft) });
        roots.push(compiler.compile_schema(json, resource)?);
    }
    let mut is_dynamic = false;
    while let Some(reference) = compiler.references.pop() {
        let target = compiler.resolve(&reference)?;
        compiler.nodes[reference.node].children.push(target);
        if reference.is_dynamic {
            let anchor = reference.uri.split_once('#').unwrap_or_default().1;
            is_dynamic |= compiler.dynamic_anchors.get(anchor).is_some_and(|count| *count > 1);
        }
    }
    link(&mut compiler.nodes)?;
    let dynamic_source = is_dynamic.then(|| documents.iter().map(|(name, json)| format!("{name:?}{json}")).collect());
    Ok(Model { nodes: compiler.nodes, root: roots[0], dynamic_source })
}

/// A document, or a subschema with its own `$id`. References are relative to the resource that contains them.
struct Resource<'a> {
    uri: String,
    json: &'a Json,
    draft: Draft,
}

/// A reference whose target will become the only child of `node`.
struct Reference<'a> {
    node: NodeId,
    resource: usize,
    uri: &'a str,
    is_dynamic: bool,
}

struct Compiler<'a> {
    nodes: Vec<Node>,
    /// The nodes of compiled subschemas, by the address of their JSON value.
    compiled: BTreeMap<*const Json, NodeId>,
    resources: Vec<Resource<'a>>,
    resources_by_uri: BTreeMap<String, usize>,
    anchors: BTreeMap<(usize, &'a str), &'a Json>,
    /// The number of dynamic anchors with each name. The name of a `$recursiveAnchor` is empty.
    dynamic_anchors: BTreeMap<&'a str, usize>,
    references: Vec<Reference<'a>>,
    path: Vec<Segment<'a>>,
    depth: usize,
    budget: &'a mut Budget,
}

/// The parts of the schema object that is being compiled.
struct Parts<'a> {
    json: &'a Json,
    resource: usize,
    draft: Draft,
    types: Types,
    keywords: BTreeMap<&'static str, Argument>,
    /// Other nodes that a value must satisfy.
    all_of: Vec<NodeId>,
}

impl<'a> Compiler<'a> {
    fn new(nodes: Vec<Node>, budget: &'a mut Budget) -> Self {
        Self {
            nodes,
            compiled: BTreeMap::new(),
            resources: Vec::new(),
            resources_by_uri: BTreeMap::new(),
            anchors: BTreeMap::new(),
            dynamic_anchors: BTreeMap::new(),
            references: Vec::new(),
            path: Vec::new(),
            depth: 0,
            budget,
        }
    }

    fn compile_schema(&mut self, json: &'a Json, resource: usize) -> Result<NodeId> {
        let members = match json {
            Json::Bool(value) => return Ok(if *value { ANYTHING } else { NOTHING }),
            Json::Object(members) => members,
            _ => return Err(self.expected("a schema, which is an object or a boolean")),
        };
        if let Some(id) = self.compiled.get(&std::ptr::from_ref(json)) {
            return Ok(*id);
        }
        self.depth += 1;
        if self.depth > MAX_SCHEMA_DEPTH {
            return Err(SchemaError(format!("the schema is nested more than {MAX_SCHEMA_DEPTH} levels deep")));
        }
        let resource = self.register_id(json, resource)?;
        let draft = self.resources[resource].draft;
        let mut parts = Parts { json, resource, draft, types: ALL_TYPES, keywords: BTreeMap::new(), all_of: vec![] };
        for (keyword, value) in members.iter().filter(|(keyword, _)| has_keyword(draft, keyword)) {
            self.path.push(Segment::Name(keyword));
            if !self.add_applicator(&mut parts, keyword, value)? {
                self.add_assertion(&mut parts, keyword, value)?;
                self.add_identifier(&mut parts, keyword, value)?;
            }
            self.path.pop();
        }
        self.depth -= 1;
        let mut id = self.assemble(parts);
        if member(json, "default").is_some() {
            id = self.add(Node { has_default: true, ..Node::new(Kind::AllOf, vec![id]) });
        }
        self.compiled.insert(json, id);
        Ok(id)
    }

    /// Registers the `$id` of a schema, and returns the resource that its keywords belong to.
    fn register_id(&mut self, json: &'a Json, mut resource: usize) -> Result<usize> {
        let parent = &self.resources[resource];
        let is_root = std::ptr::eq(parent.json, json);
        let id = member(json, if parent.draft == 4 { "id" } else { "$id" }).and_then(Json::as_str);
        let is_ignored = parent.draft <= 7 && !is_root && member(json, "$ref").is_some();
        let Some(id) = id.filter(|_| !is_ignored) else { return Ok(resource) };
        let (address, anchor) = id.split_once('#').unwrap_or((id, ""));
        if !address.is_empty() {
            self.budget.spend((parent.uri.len() + address.len()) / 8)?;
            let uri = join_uri(&parent.uri, address);
            let draft = draft_of(json).unwrap_or(parent.draft);
            if is_root {
                self.resources[resource].uri.clone_from(&uri);
            } else {
                resource = self.resources.len();
                self.resources.push(Resource { uri: uri.clone(), json, draft });
            }
            self.resources_by_uri.entry(uri).or_insert(resource);
        }
        self.anchors.insert((resource, anchor), json);
        Ok(resource)
    }

    /// Adds a keyword that contains subschemas. Returns false for other keywords.
    fn add_applicator(&mut self, parts: &mut Parts<'a>, keyword: &str, value: &'a Json) -> Result<bool> {
        const SCHEMAS: [&str; 9] = [
            "additionalProperties",
            "contains",
            "propertyNames",
            "items",
            "if",
            "then",
            "else",
            "unevaluatedItems",
            "unevaluatedProperties",
        ];
        let resource = parts.resource;
        if keyword == "prefixItems" || (keyword == "items" && parts.draft <= 2019 && matches!(value, Json::Array(_))) {
            parts.keywords.insert("prefixItems", Argument::List(self.compile_list(value, resource)?));
        } else if let Some(name) = find_name(&SCHEMAS, keyword) {
            parts.keywords.insert(name, Argument::Schema(self.compile_schema(value, resource)?));
        } else if let Some(name) = find_name(&["properties", "patternProperties"], keyword) {
            parts.keywords.insert(name, Argument::Map(self.compile_map(value, resource)?));
        } else {
            match keyword {
                "definitions" | "$defs" => drop(self.compile_map(value, resource)?),
                "dependencies" | "dependentRequired" | "dependentSchemas" => {
                    self.add_dependencies(parts, keyword, value)?
                }
                "additionalItems" => {
                    let id = self.compile_schema(value, resource)?;
                    if let Some(Json::Array(_)) = member(parts.json, "items") {
                        parts.keywords.insert("items", Argument::Schema(id));
                    }
                }
                "not" => {
                    let children = vec![self.compile_schema(value, resource)?];
                    parts.all_of.push(self.add(Node::new(Kind::Not, children)));
                }
                "allOf" | "anyOf" | "oneOf" => match (keyword, self.compile_list(value, resource)?) {
                    (_, children) if children.is_empty() => return Err(self.expected("at least one schema")),
                    ("allOf", children) => parts.all_of.extend(children),
                    ("anyOf", children) => parts.all_of.push(self.add(Node::new(Kind::AnyOf, children))),
                    (_, children) => parts.all_of.push(self.add(Node::new(Kind::OneOf, children))),
                },
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Adds dependencies between properties. A list of names becomes a schema that requires them.
    fn add_dependencies(&mut self, parts: &mut Parts<'a>, keyword: &str, value: &'a Json) -> Result<()> {
        let Json::Object(members) = value else { return Err(self.expected("an object")) };
        for (name, value) in members {
            self.path.push(Segment::Name(name));
            let is_list =
                keyword == "dependentRequired" || (keyword == "dependencies" && matches!(value, Json::Array(_)));
            let (target, id) = if is_list {
                let keywords = vec![("required", self.parse_names(value)?)];
                ("dependentRequired", self.add(Node { keywords, ..Node::new(Kind::Plain, vec![]) }))
            } else {
                ("dependentSchemas", self.compile_schema(value, parts.resource)?)
            };
            if let Argument::Map(map) = parts.keywords.entry(target).or_insert(Argument::Map(BTreeMap::new())) {
                map.insert(name.clone(), id);
            }
            self.path.pop();
        }
        Ok(())
    }

    /// Adds a keyword that constrains a value without a subschema, and ignores other keywords.
    fn add_assertion(&mut self, parts: &mut Parts<'a>, keyword: &str, value: &Json) -> Result<()> {
        const NUMBERS: [&str; 5] = ["maximum", "minimum", "exclusiveMaximum", "exclusiveMinimum", "multipleOf"];
        let Some(name) = [&COUNTS[..], &NUMBERS, &["type", "enum", "const", "required", "pattern", "uniqueItems"]]
            .iter()
            .find_map(|names| find_name(names, keyword))
        else {
            return Ok(());
        };
        let is_draft_4_flag = parts.draft == 4 && name.starts_with("exclusive");
        let (name, argument) = match (name, value) {
            ("type", _) => {
                parts.types &= self.parse_types(value)?;
                return Ok(());
            }
            ("const", _) => ("enum", parts.restrict_values(std::slice::from_ref(value), self.budget)?),
            ("enum", Json::Array(values)) => (name, parts.restrict_values(values, self.budget)?),
            ("enum", _) => return Err(self.expected("an array")),
            ("required", _) => (name, self.parse_names(value)?),
            ("pattern", _) => (name, Argument::Pattern(self.parse_text(value)?.to_owned())),
            ("uniqueItems", Json::Bool(true)) => (name, Argument::Flag),
            ("uniqueItems", Json::Bool(false)) => return Ok(()),
            (_, Json::Bool(_)) if is_draft_4_flag => return Ok(()),
            _ if is_draft_4_flag || name == "uniqueItems" => return Err(self.expected("a boolean")),
            (_, Json::Number(number)) => {
                let sign = compare_numbers(number, &0.into());
                let is_exclusive = |flag| member(parts.json, flag) == Some(&Json::Bool(true));
                let name = match name {
                    _ if COUNTS.contains(&name) && (sign.is_lt() || type_of(value) != INTEGER) => {
                        return Err(self.expected("an integer that is not negative"));
                    }
                    "multipleOf" if sign.is_le() => return Err(self.expected("a positive number")),
                    "minLength" | "minItems" | "minProperties" if sign.is_eq() => return Ok(()),
                    "maximum" if is_exclusive("exclusiveMaximum") => "exclusiveMaximum",
                    "minimum" if is_exclusive("exclusiveMinimum") => "exclusiveMinimum",
                    _ => name,
                };
                (name, Argument::Number(number.clone()))
            }
            _ => return Err(self.expected("a number")),
        };
        parts.keywords.insert(name, argument);
        Ok(())
    }

    /// Adds a keyword that names or refers to a schema, and ignores other keywords.
    fn add_identifier(&mut self, parts: &mut Parts<'a>, keyword: &str, value: &'a Json) -> Result<()> {
        match keyword {
            "$ref" | "$dynamicRef" | "$recursiveRef" => {
                let uri = self.parse_text(value)?;
                let node = self.add(Node::new(Kind::AllOf, vec![]));
                self.references.push(Reference { node, resource: parts.resource, uri, is_dynamic: keyword != "$ref" });
                parts.all_of.insert(0, node);
            }
            "$anchor" | "$dynamicAnchor" => {
                let name = self.parse_text(value)?;
                self.anchors.insert((parts.resource, name), parts.json);
                *self.dynamic_anchors.entry(name).or_default() += usize::from(keyword == "$dynamicAnchor");
            }
            "$recursiveAnchor" => match value {
                Json::Bool(is_anchor) => *self.dynamic_anchors.entry("").or_default() += usize::from(*is_anchor),
                _ => return Err(self.expected("a boolean")),
            },
            "$schema" | "$id" | "id" | "title" | "description" | "format" => drop(self.parse_text(value)?),
            _ => {}
        }
        Ok(())
    }

    /// Creates the nodes for the parts of a schema object.
    fn assemble(&mut self, parts: Parts<'a>) -> NodeId {
        let Parts { json, draft, types, mut keywords, mut all_of, .. } = parts;
        if draft <= 7 && member(json, "$ref").is_some() {
            return all_of[0]; // these drafts ignore the keywords next to a reference
        }
        let conditional = ["if", "then", "else"].map(|name| keywords.remove(name));
        if conditional[0].is_some() {
            let children = conditional.map(|it| if let Some(Argument::Schema(id)) = it { id } else { ANYTHING });
            all_of.push(self.add(Node::new(Kind::If, children.to_vec())));
        }
        if keywords.contains_key("contains") {
            keywords.entry("minContains").or_insert(Argument::Number(1.into()));
        } else {
            keywords.retain(|name, _| !name.ends_with("Contains"));
        }
        let (unevaluated, keywords): (Vec<_>, Vec<_>) = keywords.into_iter().partition(|it| it.0.starts_with("uneval"));
        if types != ALL_TYPES || !keywords.is_empty() {
            all_of.insert(0, self.add(Node { keywords, types, ..Node::new(Kind::Plain, vec![]) }));
        }
        let id = match all_of[..] {
            [] => ANYTHING,
            [id] => id,
            _ => self.add(Node::new(Kind::AllOf, all_of)),
        };
        if unevaluated.is_empty() {
            return id;
        }
        self.add(Node { keywords: unevaluated, ..Node::new(Kind::Unevaluated, vec![id]) })
    }

    fn compile_list(&mut self, value: &'a Json, resource: usize) -> Result<Vec<NodeId>> {
        let Json::Array(items) = value else { return Err(self.expected("an array of schemas")) };
        let mut list = Vec::new();
        for (index, item) in items.iter().enumerate() {
            self.path.push(Segment::Index(index));
            list.push(self.compile_schema(item, resource)?);
            self.path.pop();
        }
        Ok(list)
    }

    fn compile_map(&mut self, value: &'a Json, resource: usize) -> Result<BTreeMap<String, NodeId>> {
        let Json::Object(members) = value else { return Err(self.expected("an object")) };
        let mut map = BTreeMap::new();
        for (name, value) in members {
            self.path.push(Segment::Name(name));
            map.insert(name.clone(), self.compile_schema(value, resource)?);
            self.path.pop();
        }
        Ok(map)
    }

    fn parse_text<'j>(&self, value: &'j Json) -> Result<&'j str> {
        value.as_str().ok_or_else(|| self.expected("a string"))
    }

    fn parse_names(&self, value: &Json) -> Result<Argument> {
        let Json::Array(items) = value else { return Err(self.expected("an array of strings")) };
        let names = items.iter().map(|item| item.as_str().map(str::to_owned)).collect::<Option<_>>();
        names.map(Argument::Names).ok_or_else(|| self.expected("an array of strings"))
    }

    fn parse_types(&self, value: &Json) -> Result<Types> {
        let names = if let Json::Array(names) = value { names } else { std::slice::from_ref(value) };
        let parse = |name: &Json| TYPE_NAMES.iter().find(|it| Some(it.0) == name.as_str()).map(|it| it.1);
        let types = names.iter().try_fold(0, |types, name| Some(types | parse(name)?));
        types.filter(|types| *types != 0).ok_or_else(|| self.expected("the name of a JSON type, or an array of them"))
    }

    /// Returns the target of a reference, and compiles it if it is not under a known keyword.
    fn resolve(&mut self, reference: &Reference<'a>) -> Result<NodeId> {
        let unresolved = || SchemaError(format!("the reference `{}` cannot be resolved", shorten(reference.uri)));
        let (address, fragment) = reference.uri.split_once('#').unwrap_or((reference.uri, ""));
        let mut resource = reference.resource;
        if !address.is_empty() {
            let base = &self.resources[resource].uri;
            self.budget.spend(base.len() / 8)?;
            // The name of a dependency can be the text of the reference, even if the schema has an `$id`.
            let find = |base| self.resources_by_uri.get(&join_uri(base, address));
            resource = *find(base).or_else(|| find("")).ok_or_else(unresolved)?;
        }
        let fragment = percent_decode(fragment).ok_or_else(unresolved)?;
        let target = if fragment.is_empty() || fragment.starts_with('/') {
            fragment.split('/').skip(1).try_fold(self.resources[resource].json, |json, token| match json {
                Json::Array(items) => items.get(token.parse::<usize>().ok()?),
                _ => member(json, &token.replace("~1", "/").replace("~0", "~")),
            })
        } else {
            self.anchors.get(&(resource, fragment.as_str())).copied()
        };
        self.compile_schema(target.ok_or_else(unresolved)?, resource)
            .map_err(|error| SchemaError(format!("in the target of `{}`, {error}", shorten(reference.uri))))
    }

    fn add(&mut self, node: Node) -> NodeId {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn expected(&self, expectation: &str) -> SchemaError {
        SchemaError(format!("the value at {} must be {expectation}", format_path(&self.path)))
    }
}

impl Parts<'_> {
    /// Returns those of `values` that an earlier `const` also allows, and narrows the types to theirs.
    fn restrict_values(&mut self, values: &[Json], budget: &mut Budget) -> Result<Argument> {
        let mut values: BTreeMap<_, _> = values.iter().map(canonical).map(|value| (value.to_string(), value)).collect();
        // A reference can point into a value, so the values that are nested in it can be copied many times.
        budget.spend(values.keys().map(String::len).sum())?;
        if let Some(Argument::Values(earlier)) = self.keywords.get("enum") {
            values.retain(|text, _| earlier.contains_key(text));
        }
        self.types &= values.values().fold(0, |types, value| types | type_of(value));
        Ok(Argument::Values(values))
    }
}

/// Visits each node after its children, to derive its types and to shorten chains of aliases.
///
/// # Errors
/// Fails if a node applies itself to the same value, because validation would then never end.
fn link(nodes: &mut [Node]) -> Result<()> {
    let mut parents = vec![Vec::new(); nodes.len()];
    for (id, node) in nodes.iter().enumerate() {
        node.children.iter().for_each(|child| parents[*child].push(id));
    }
    let mut pending: Vec<_> = nodes.iter().map(|node| node.children.len()).collect();
    let mut ready: Vec<_> = (0..nodes.len()).filter(|id| pending[*id] == 0).collect();
    while let Some(id) = ready.pop() {
        let types = nodes[id].children.iter().map(|child| nodes[*child].types);
        nodes[id].types = match nodes[id].kind {
            Kind::AllOf | Kind::Unevaluated => types.fold(ALL_TYPES, |all, types| all & types),
            Kind::AnyOf | Kind::OneOf => types.fold(0, |all, types| all | types),
            Kind::Plain | Kind::Not | Kind::If => nodes[id].types,
        };
        if let Some(target) = nodes[id].alias() {
            nodes[id].has_default |= nodes[target].has_default;
            nodes[id].children[0] = nodes[target].alias().unwrap_or(target);
        }
        for &parent in &parents[id] {
            pending[parent] -= 1;
            ready.extend((pending[parent] == 0).then_some(parent));
        }
    }
    if pending.iter().any(|count| *count > 0) {
        return Err(SchemaError("the schema has a cycle of references that enters no property or item".to_owned()));
    }
    Ok(())
}

/// Returns a member of an object whose keys are sorted.
fn member<'a>(json: &'a Json, key: &str) -> Option<&'a Json> {
    let Json::Object(members) = json else { return None };
    members.binary_search_by(|(name, _)| name.as_str().cmp(key)).ok().map(|index| &members[index].1)
}

fn find_name(names: &[&'static str], keyword: &str) -> Option<&'static str> {
    names.iter().copied().find(|name| *name == keyword)
}

fn draft_of(json: &Json) -> Option<Draft> {
    let uri = member(json, "$schema")?.as_str()?;
    DRAFTS.iter().find(|(name, _)| uri.contains(name)).map(|(_, draft)| *draft)
}

/// Resolves a URI without a fragment against a base (RFC 3986, section 5.2).
fn join_uri(base: &str, uri: &str) -> String {
    let has_scheme = uri.split('/').next().is_some_and(|first| first.contains(':'));
    let origin_end = base.find("://").map_or(0, |at| base[at + 3..].find('/').map_or(base.len(), |end| at + 3 + end));
    let (origin, path) = base.split_at(origin_end);
    let joined = match path.rsplit_once('/') {
        _ if has_scheme => uri.to_owned(),
        _ if uri.starts_with("//") => format!("{}{uri}", origin.split('/').next().unwrap_or_default()),
        _ if uri.starts_with('/') => format!("{origin}{uri}"),
        Some((directory, _)) => format!("{origin}{directory}/{uri}"),
        None if origin.is_empty() => uri.to_owned(),
        None => format!("{origin}/{uri}"),
    };
    let mut segments = Vec::new();
    for segment in joined.split('/') {
        match segment {
            "." => {}
            ".." if segments.last().is_some_and(|last| *last != "..") => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    segments.join("/")
}

fn percent_decode(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        match piece.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(piece.bytes().skip(2))),
            None => bytes.extend("%".bytes().chain(piece.bytes())),
        }
    }
    String::from_utf8(bytes).ok()
}
