//! Derives a principal from a client certificate, as `ssl.principal.mapping.rules` specifies.
//!
//! ACLs written for Kafka must keep working, so names are formatted exactly as Java's `X500Principal` formats them.

use std::fmt::Write;

use regex::bytes::{Captures, Regex, RegexBuilder};
use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::x509::AttributeTypeAndValue;

use super::principal::Principal;
use crate::base::error::HintedError;

/// The attributes that have a name in RFC 2253. All others are written as an OID with a hexadecimal value.
const KEYWORDS: &[(&str, &str)] = &[
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// A list of rules that map a certificate's subject to a user name. The first rule that matches is used.
pub struct PrincipalMapper(Vec<Rule>);

enum Rule {
    /// The `DEFAULT` rule, which uses the certificate's whole subject as the user name.
    Default,
    Replace {
        pattern: Regex,
        replacement: String,
        convert_case: fn(&str) -> String,
    },
}

impl PrincipalMapper {
    /// Parses comma-separated rules, each either `DEFAULT` or `RULE:pattern/replacement/[LU]`.
    pub fn parse(text: &str) -> Result<Self, HintedError> {
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let invalid = || format!("expected a rule at {rest:?}");
            let (rule, after) = match rest.strip_prefix("DEFAULT") {
                Some(after) => (Rule::Default, after),
                None => {
                    let (pattern, after) = rest.strip_prefix("RULE:").and_then(split_at_slash).ok_or_else(invalid)?;
                    let (replacement, after) = split_at_slash(after).ok_or_else(invalid)?;
                    let (convert_case, after): (fn(&str) -> String, _) = match after.split_at_checked(1) {
                        Some(("L", after)) => (str::to_lowercase, after),
                        Some(("U", after)) => (str::to_uppercase, after),
                        _ => (str::to_owned, after),
                    };
                    let pattern = compile(pattern)?;
                    let replacement = replacement.to_owned();
                    (Rule::Replace { pattern, replacement, convert_case }, after)
                }
            };
            rules.push(rule);
            let after = after.trim_start();
            rest = if after.is_empty() { after } else { after.strip_prefix(',').ok_or_else(invalid)?.trim_start() };
        }
        if rules.is_empty() { Err("there are no rules".into()) } else { Ok(Self(rules)) }
    }

    /// Returns the principal of a DER-encoded certificate, or the reason why it has none.
    pub fn principal(&self, certificate: &[u8]) -> Result<Principal, HintedError> {
        let subject = subject(certificate).ok_or("the subject of the client's certificate is malformed")?;
        let name = self.map(&subject).filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| format!("ssl.principal.mapping.rules gives no name for {subject:?}"))?;
        Ok(Principal::user(&name))
    }

    fn map(&self, subject: &str) -> Option<String> {
        let name = self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(Some(subject.to_owned())),
            Rule::Replace { pattern, replacement, convert_case } => {
                let name = expand(replacement, &pattern.captures(subject.as_bytes())?);
                Some(name.as_deref().map(convert_case))
            }
        });
        name.flatten()
    }
}

/// Splits at the first slash that is not escaped with a backslash.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|c| {
        let is_end = c == '/' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })
}

/// Compiles a pattern that must match the whole subject. As in Java, classes such as `\w` contain only ASCII.
fn compile(pattern: &str) -> Result<Regex, HintedError> {
    let build = |pattern: &str| RegexBuilder::new(pattern).unicode(false).build();
    // Compile it alone first, or unbalanced parentheses could escape the anchors.
    build(pattern).and_then(|_| build(&format!("^(?:{pattern})$"))).map_err(|error| HintedError::new(error.to_string()))
}

/// Substitutes regex capture groups into the replacement text of a mapping rule. As in Java, `$10` means group 1
/// followed by `0` unless there are ten groups. As in Kafka, a reference to a missing group is literal text.
fn expand(replacement: &str, groups: &Captures<'_>) -> Option<String> {
    let mut name = Vec::new();
    let mut rest = replacement.as_bytes();
    while let [first, after @ ..] = rest {
        rest = after;
        match (first, after) {
            (b'\\', [escaped, after @ ..]) => {
                name.push(*escaped);
                rest = after;
            }
            (b'$', [b'{', after @ ..]) => {
                let end = after.iter().position(|byte| *byte == b'}')?;
                name.extend(groups.name(str::from_utf8(&after[..end]).ok()?)?.as_bytes());
                rest = &after[end + 1..];
            }
            (b'$', [digit @ b'0'..=b'9', ..]) if usize::from(digit - b'0') < groups.len() => {
                let mut index = 0;
                while let [digit @ b'0'..=b'9', after @ ..] = rest
                    && index * 10 + usize::from(digit - b'0') < groups.len()
                {
                    (index, rest) = (index * 10 + usize::from(digit - b'0'), after);
                }
                name.extend(groups.get(index).map_or(&[][..], |group| group.as_bytes()));
            }
            _ => name.push(*first),
        }
    }
    String::from_utf8(name).ok()
}

/// Returns a certificate's subject in the format of RFC 2253, which lists the components in reverse order.
fn subject(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let components = certificate.subject().iter().map(|component| {
        let attributes: Option<Vec<String>> = component.iter().map(format_attribute).collect();
        Some(attributes?.join("+"))
    });
    let mut components: Vec<String> = components.collect::<Option<_>>()?;
    components.reverse();
    Some(components.join(","))
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let oid = attribute.attr_type().to_id_string();
    let value = attribute.attr_value();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    let text = match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => String::from_utf8(value.data.to_vec()).ok(),
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let units: Option<Vec<u16>> =
                value.data.chunks(2).map(|pair| pair.try_into().ok().map(u16::from_be_bytes)).collect();
            String::from_utf16(&units?).ok()
        }
        _ => None,
    };
    if let (Some(keyword), Some(text)) = (keyword, text) {
        return Some(format!("{keyword}={}", escape(&text)));
    }
    let mut formatted = format!("{}=#", keyword.unwrap_or(&oid));
    value.to_der_vec().ok()?.iter().try_for_each(|byte| write!(formatted, "{byte:02x}")).ok()?;
    Some(formatted)
}

fn escape(text: &str) -> String {
    const BLANKS: [char; 2] = [' ', '\r'];
    let inner = text.len() - text.trim_start_matches(BLANKS).len()..text.trim_end_matches(BLANKS).len();
    let mut escaped = String::new();
    for (index, c) in text.char_indices() {
        match c {
            '\0' => escaped.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&index) => escaped.extend(['\\', c]),
            _ => escaped.push(c),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::*;

    fn certificate(attributes: Vec<(DnType, DnValue)>) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        attributes.into_iter().for_each(|(kind, value)| params.distinguished_name.push(kind, value));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn subject_is_formatted_as_in_java() {
        let email = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
        let certificate = certificate(vec![
            (DnType::CountryName, "DE".into()),
            (DnType::LocalityName, DnValue::BmpString("Köln".try_into().unwrap())),
            (DnType::OrganizationName, " A, B ".into()),
            (DnType::CommonName, "x,CN=admin\0".into()),
            (email, DnValue::Ia5String("a@b".try_into().unwrap())),
        ]);
        let expected = r"1.2.840.113549.1.9.1=#1603614062,CN=x\,CN\=admin\00,O=\ A\, B\ ,L=Köln,C=DE";
        assert_eq!(subject(&certificate).unwrap(), expected);
    }

    #[test]
    fn first_rule_that_matches_the_whole_subject_decides() {
        let cases = [
            ("DEFAULT", "CN=a,O=b", Some("CN=a,O=b")),
            ("RULE:^CN=(.*?),OU=Users.*$/$1/L, DEFAULT", "CN=Jürgen,OU=Users,O=b", Some("jürgen")),
            ("RULE:^CN=(.*?),OU=Users.*$/$1/L, DEFAULT", "CN=a,OU=Other", Some("CN=a,OU=Other")),
            (r"RULE:CN=(\w+),O=(\w+)/$1@$2/U,RULE:.*/other/", "CN=a,O=b", Some("A@B")),
            (r"RULE:CN=(\w+)/$1/", "CN=a,O=b", None),
            (r"RULE:CN=a|CN=b/x/", "CN=ab", None),
            ("RULE:CN=(.*)/$10/", "CN=a", Some("a0")),
            ("RULE:CN=(.*)/$1_x$2/", "CN=a", Some("a_x$2")),
            (r"RULE:CN=(?<user>.*)\/.*/${user}\/\$/", "CN=a/b", Some("a/$")),
        ];
        for (rules, subject, expected) in cases {
            assert_eq!(PrincipalMapper::parse(rules).unwrap().map(subject).as_deref(), expected, "{rules}");
        }
    }

    #[test]
    fn invalid_rules_and_empty_names_are_rejected() {
        for rules in ["", "DEFAULTS", "RULE:a/b", "RULE:a/b/X", "RULE:(?!a).*/b/", "RULE:a)|(b/c/", "DEFAULT,,"] {
            assert!(PrincipalMapper::parse(rules).is_err(), "{rules:?} should be rejected");
        }
        let error = PrincipalMapper::parse("DEFAULT").unwrap().principal(&certificate(Vec::new())).unwrap_err();
        assert_eq!(error.message, "ssl.principal.mapping.rules gives no name for \"\"");
    }
}
