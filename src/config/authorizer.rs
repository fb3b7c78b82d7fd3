//! Validates the settings of the authorizer.

use super::key;
use super::load::ResolvedConfig;
use super::problem::Problem;

/// The only authorizer class that Dohle implements.
const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// Rejects other authorizer classes, whose rules would not be enforced, and super users that could never match.
pub(super) fn validate(settings: &ResolvedConfig) -> Vec<Problem> {
    let mut problems = Vec::new();
    let class = settings.text(key!("authorizer.class.name"));
    if !class.is_empty() && class != STANDARD_AUTHORIZER {
        let text = format!(
            "authorizer.class.name is rejected: Dohle cannot load Java classes such as {class}; set it to \
             {STANDARD_AUTHORIZER} to enforce ACLs"
        );
        problems.push(Problem::error(settings.origin::<String>(key!("authorizer.class.name")).clone(), text));
    }
    let mut users = settings.text(key!("super.users")).split(';').map(str::trim);
    if let Some(user) = users.find(|user| !user.is_empty() && !user.contains(':')) {
        let text = format!("super.users is rejected: {user:?} is not a principal; write User:{user}");
        problems.push(Problem::error(settings.origin::<String>(key!("super.users")).clone(), text));
    }
    problems
}
