//! Parses `dohle.create.topics`, which has the format of `KAFKA_CREATE_TOPICS` in the wurstmeister image.

/// A topic that a broker creates when it starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StartupTopic {
    pub name: String,
    pub partitions: i32,
    pub replicas: i16,
    pub cleanup_policy: Option<String>,
}

/// Parses entries of the form `NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY]`. Returns `None` if one is malformed.
///
/// The image lets its users choose a separator, so every character that an entry cannot contain is one.
pub(crate) fn parse(text: &str) -> Option<Vec<StartupTopic>> {
    let is_separator = |character: char| !character.is_alphanumeric() && !"._-:".contains(character);
    let is_policy = |word: &str| matches!(word, "compact" | "delete");
    let mut topics: Vec<StartupTopic> = Vec::new();
    for entry in text.split(is_separator).filter(|entry| !entry.is_empty()) {
        // The comma in the policy `compact,delete` does not start a new entry.
        if is_policy(entry) {
            let policy = topics.last_mut()?.cleanup_policy.as_mut()?;
            policy.push(',');
            policy.push_str(entry);
            continue;
        }
        let fields: Vec<&str> = entry.split(':').collect();
        let (name, partitions, replicas, cleanup_policy) = match fields[..] {
            [name, partitions, replicas] | [name, partitions, replicas, ""] => (name, partitions, replicas, None),
            [name, partitions, replicas, policy] if is_policy(policy) => {
                (name, partitions, replicas, Some(policy.to_owned()))
            }
            _ => return None,
        };
        let partitions: i32 = partitions.parse().ok()?;
        let replicas: i16 = replicas.parse().ok()?;
        if name.is_empty() || !name.is_ascii() || partitions < 1 || replicas < 1 {
            return None;
        }
        topics.push(StartupTopic { name: name.to_owned(), partitions, replicas, cleanup_policy });
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_separator_works_and_a_policy_may_contain_a_comma() {
        let topic = |name: &str, partitions, replicas, policy: Option<&str>| StartupTopic {
            name: name.to_owned(),
            partitions,
            replicas,
            cleanup_policy: policy.map(str::to_owned),
        };
        let expected = vec![topic("a.b", 6, 3, Some("compact,delete")), topic("delete", 1, 1, None)];
        for separator in [",", ", ", "\n", ";", "|"] {
            let text = format!("a.b:6:3:compact,delete{separator}delete:1:1{separator}");
            assert_eq!(parse(&text).as_ref(), Some(&expected), "{text:?}");
        }
        assert_eq!(parse(""), Some(Vec::new()));
    }

    #[test]
    fn a_malformed_entry_makes_the_list_invalid() {
        for text in ["a", "a:1", ":1:1", "a:0:1", "a:1:0", "a:x:1", "a:1:1:keep", "a:1:1,compact", "a/b:1:1", "é:1:1"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
