//! The `Users` service, which manages the SCRAM credentials of users.
//!
//! The caller derives the credentials, so a node never sees the password and spends no time on key stretching.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::topics::{check_outcomes, origin};
use crate::base::quote::excerpt;
use crate::controller::{AlterUsers, Command, UserAlteration};
use crate::grpc::ResponseStream;
use crate::grpc::admin::users_server::Users;
use crate::grpc::admin::{
    ChangedUser, DeleteUserRequest, ListUsersRequest, ScramKeys, ScramSalt, User, UserCredentials,
};
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::record::RecordOrigin;
use crate::metadata::users::{ScramCredential, ScramMechanism};
use crate::security::scram;
use crate::server::http_auth::Caller;

/// The pause after a dry run that guessed a password wrongly. Its caller may replace the password, but should not be
/// able to learn it, because the user may have the same one elsewhere.
const WRONG_GUESS_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct UsersService {
    node: NodeHandle,
    guesses: GuessLimiter,
}

/// Slows down the wrong guesses of all callers together. It holds the time before which no guess gets a response.
#[derive(Default)]
struct GuessLimiter(Mutex<Option<Instant>>);

impl GuessLimiter {
    /// Waits until a guess may get its response. A wrong guess delays the next response instead of its own, because
    /// a caller would take a late response for a "no", and cancel the request.
    async fn wait_for_turn(&self, is_right: bool) {
        let mut paused_until = self.0.lock().await;
        if let Some(end) = *paused_until {
            sleep_until(end).await;
        }
        *paused_until = (!is_right).then(|| Instant::now() + WRONG_GUESS_PAUSE);
    }
}

impl Users for UsersService {
    async fn list(&self, _: Request<ListUsersRequest>) -> Result<Response<ResponseStream<User>>, Status> {
        let select = |image: &Image| Vec::from_iter(image.users().names().map(|name| describe(image, name)));
        let users = self.node.read_on_worker(&self.node.image()?, select).await?;
        self.node.stream_from_worker(users.into_iter()).map(Response::new)
    }

    async fn create(&self, request: Request<UserCredentials>) -> Result<Response<ChangedUser>, Status> {
        let name = &request.get_ref().name;
        self.authorize_user_change(&request, name)?;
        if self.node.image()?.users().contains(name) {
            let hint = "change the password with `dohle user set-password`";
            let message = format!("user {} already exists", excerpt(name));
            return Err(Status::already_exists(join_hints(message, [hint])));
        }
        let origin = origin(&request, "Users/Create");
        self.store_credentials(request.into_inner(), &origin).await.map(Response::new)
    }

    async fn set_password(&self, request: Request<UserCredentials>) -> Result<Response<ChangedUser>, Status> {
        self.authorize_user_change(&request, &request.get_ref().name)?;
        find_user(&*self.node.image()?, &request.get_ref().name)?;
        let origin = origin(&request, "Users/SetPassword");
        let caller = Caller::of(&request)?;
        let user = request.into_inner();
        let mut changed = self.store_credentials(user.clone(), &origin).await?;
        if user.validate_only {
            let image = self.node.image()?;
            changed.sha256_salt = find_salt(&image, &user.name, ScramMechanism::Sha256);
            changed.sha512_salt = find_salt(&image, &user.name, ScramMechanism::Sha512);
            if let Some(is_unchanged) = compare_with_stored(&image, &user) {
                caller.results.set_compared_user(&user.name);
                self.guesses.wait_for_turn(is_unchanged).await;
                changed.is_unchanged = is_unchanged;
            }
        }
        Ok(Response::new(changed))
    }

    async fn delete(&self, request: Request<DeleteUserRequest>) -> Result<Response<User>, Status> {
        let image = self.node.image()?;
        let name = &request.get_ref().name;
        self.authorize_user_change(&request, name)?;
        let user = find_user(&image, name)?;
        let credentials = image.users().credentials(name).map(|(mechanism, _)| (mechanism, None)).collect();
        let command =
            Command::AlterUsers(AlterUsers { users: vec![UserAlteration { name: name.clone(), credentials }] });
        let origin = origin(&request, "Users/Delete");
        let validate_only = request.get_ref().validate_only;
        check_outcomes(self.node.submit_or_validate(command, &origin, validate_only).await?)?;
        Ok(Response::new(user))
    }
}

impl UsersService {
    pub(super) fn new(node: NodeHandle) -> Self {
        Self { node, guesses: GuessLimiter::default() }
    }

    fn authorize_user_change<T>(&self, request: &Request<T>, user: &str) -> Result<(), Status> {
        let Caller { principal, is_local_operator, .. } = Caller::of(request)?;
        if is_local_operator || self.node.security()?.may_alter_user(&principal, user) {
            return Ok(());
        }
        let hint = "run the command on the node's machine, or as a user that `super.users` lists";
        Err(Status::permission_denied(join_hints("only a super user may change a super user", [hint])))
    }

    async fn store_credentials(&self, user: UserCredentials, origin: &RecordOrigin) -> Result<ChangedUser, Status> {
        // With only one mechanism replaced, the old password would remain valid for the other.
        let UserCredentials { name, sha256: Some(sha256), sha512: Some(sha512), validate_only } = user else {
            return Err(Status::invalid_argument("both `sha256` and `sha512` are required"));
        };
        let credentials = [(ScramMechanism::Sha256, sha256), (ScramMechanism::Sha512, sha512)];
        let credentials = credentials.map(|(mechanism, keys)| (mechanism, Some(to_credential(keys)))).into();
        let command =
            Command::AlterUsers(AlterUsers { users: vec![UserAlteration { name: name.clone(), credentials }] });
        check_outcomes(self.node.submit_or_validate(command, origin, validate_only).await?)?;
        let secret = self.node.security()?.cluster_secret();
        Ok(ChangedUser { name, ca_certificate: secret.map(|secret| secret.ca_pem()), ..ChangedUser::default() })
    }
}

fn to_credential(ScramKeys { salt, iterations, stored_key, server_key }: ScramKeys) -> ScramCredential {
    ScramCredential { salt: salt.into(), iterations, stored_key: stored_key.into(), server_key: server_key.into() }
}

fn find_salt(image: &Image, name: &str, mechanism: ScramMechanism) -> Option<ScramSalt> {
    let stored = image.users().credential(name, mechanism)?;
    Some(ScramSalt { salt: stored.salt.clone().into(), iterations: stored.iterations })
}

/// Returns whether `user` has the stored keys, or `None` if its keys have other salts, and so are no guess at them.
fn compare_with_stored(image: &Image, user: &UserCredentials) -> Option<bool> {
    let mut is_equal = true;
    for (mechanism, keys) in [(ScramMechanism::Sha256, &user.sha256), (ScramMechanism::Sha512, &user.sha512)] {
        let keys = keys.as_ref()?;
        let stored = image.users().credential(&user.name, mechanism)?;
        if stored.salt[..] != keys.salt[..] || stored.iterations != keys.iterations {
            return None;
        }
        is_equal &= scram::is_equal(&stored.stored_key, &keys.stored_key);
        is_equal &= scram::is_equal(&stored.server_key, &keys.server_key);
    }
    Some(is_equal)
}

fn find_user(image: &Image, name: &str) -> Result<User, Status> {
    let not_found = || Status::not_found(format!("user {} does not exist", excerpt(name)));
    image.users().contains(name).then(|| describe(image, name)).ok_or_else(not_found)
}

fn describe(image: &Image, name: &str) -> User {
    let mechanisms = image.users().credentials(name).map(|(mechanism, _)| mechanism.to_string()).collect();
    User { name: name.to_owned(), mechanisms }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_wrong_guesses_are_slowed_down_even_if_they_are_concurrent() {
        let limiter = GuessLimiter::default();
        let started = Instant::now();
        join_all((0..10).map(|_| limiter.wait_for_turn(true))).await;
        assert_eq!(started.elapsed(), Duration::ZERO);

        join_all((0..10).map(|_| limiter.wait_for_turn(false))).await;
        limiter.wait_for_turn(true).await;
        assert!(started.elapsed() >= 10 * WRONG_GUESS_PAUSE, "the guesses took {:?}", started.elapsed());
    }
}
