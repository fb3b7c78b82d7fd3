//! Tests of the SCRAM exchange, with the example of RFC 7677 and with randomly damaged messages.

use super::*;
use crate::base::rng::Rng;
use crate::base::tests::{mutate, seeds};

use ScramMechanism::{Sha256, Sha512};

const CLIENT_FIRST: &[u8] = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
const SERVER_FINAL: &[u8] = b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

fn stored(mechanism: ScramMechanism, password: &str) -> ScramCredential {
    let salt = decode(SALT).unwrap();
    credential(mechanism, &salt_password(mechanism, password, &salt, 4096), &salt, 4096)
}

/// Returns the SCRAM server from the example in RFC 7677, after it has answered the client's first message.
fn example_server() -> ScramServer {
    let transcript = format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={NONCE},s={SALT},i=4096");
    ScramServer { mechanism: Sha256, user: "user".into(), header: "n,,".into(), nonce: NONCE.into(), transcript }
}

fn example_client() -> ScramClient {
    let (nonce, bare) = ("rOprNGfwEbeRWgbNEkqO".into(), "n=user,r=rOprNGfwEbeRWgbNEkqO".into());
    ScramClient { mechanism: Sha256, password: b"pencil".into(), nonce, bare, expected: None }
}

fn log_in(mechanism: ScramMechanism, user: &str, password: &str, stored: &ScramCredential) -> Result<(), ScramError> {
    let mut client = ScramClient::new(mechanism, user, password, &[1; 16]);
    let (server, reply) = ScramServer::start(mechanism, &client.first_message(), &[2; 16], |_| stored.clone())?;
    assert_eq!(server.user(), user);
    let reply = server.finish(&client.final_message(&reply)?, stored)?;
    client.verify(&reply)
}

#[test]
fn both_sides_reproduce_the_example_of_rfc_7677() {
    let mut client = example_client();
    assert_eq!(client.first_message(), CLIENT_FIRST);
    assert_eq!(client.verify(SERVER_FINAL), Err(ScramError::WrongSignature), "the proof has not been sent yet");
    let client_final = client.final_message(format!("r={NONCE},s={SALT},i=4096").as_bytes()).unwrap();
    assert_eq!(client_final, format!("c=biws,r={NONCE},p={PROOF}").as_bytes());
    assert_eq!(example_server().finish(&client_final, &stored(Sha256, "pencil")).unwrap(), SERVER_FINAL);
    assert_eq!(client.verify(SERVER_FINAL), Ok(()));
    assert_eq!(client.verify(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Err(ScramError::WrongSignature));
}

#[test]
fn only_the_right_password_logs_in() {
    for mechanism in [Sha256, Sha512] {
        let (stored, decoy) =
            (stored(mechanism, "pencil"), decoy_credential(&Users::default(), mechanism, b"secret", "user"));
        assert_eq!(log_in(mechanism, "a=2C,b", "pencil", &stored), Ok(()));
        assert_eq!(log_in(mechanism, "user", "Pencil", &stored), Err(ScramError::WrongProof));
        assert_eq!(log_in(mechanism, "user", "", &decoy), Err(ScramError::WrongProof));
        assert_eq!(["pencil", "pen"].map(|password| verify_password(&stored, mechanism, password)), [true, false]);
    }
}

#[test]
fn first_messages_are_validated() {
    let decoy = |user: &str| decoy_credential(&Users::default(), Sha256, b"", user);
    let error = |message: &str| ScramServer::start(Sha256, message.as_bytes(), &[0; 16], decoy).err();
    assert_eq!(error("n,a=user,n=user,r=x,extension=1"), None);
    assert_eq!(error("n,a=admin,n=user,r=x"), Some(ScramError::AuthorizationId));
    assert_eq!(error("n,,n=user,r=x,tokenauth=true"), Some(ScramError::DelegationToken));
    for message in ["", "p=tls-unique,,n=user,r=x", "n,,m=1,n=user,r=x", "n,,n=,r=x", "n,,n=a=b,r=x", "n,,n=a,r=x y"] {
        assert_eq!(error(message), Some(ScramError::Malformed), "{message}");
    }
}

#[test]
fn a_proof_cannot_be_replayed_but_may_repeat_the_client_nonce() {
    let stored = stored(Sha256, "pencil");
    let (other, _) = ScramServer::start(Sha256, CLIENT_FIRST, &[3; 16], |_| stored.clone()).unwrap();
    let replayed = format!("c=biws,r={NONCE},p={PROOF}");
    assert_eq!(other.finish(replayed.as_bytes(), &stored), Err(ScramError::WrongNonce));
    // This is what librdkafka sends before version 2.6.1.
    let (server, without_proof) = (example_server(), format!("c=biws,r=rOprNGfwEbeRWgbNEkqO{NONCE}"));
    let signature = sign(Sha256, &stored.stored_key, format!("{},{without_proof}", server.transcript).as_bytes());
    let proof = xor(&client_key(Sha256, &salt_password(Sha256, "pencil", &stored.salt, 4096)), &signature);
    server.finish(format!("{without_proof},p={}", STANDARD.encode(proof)).as_bytes(), &stored).unwrap();
}

#[test]
fn the_client_rejects_a_foreign_nonce_and_unsafe_iteration_counts() {
    let error = |nonce, count: u32| example_client().final_message(format!("r={nonce},s={SALT},i={count}").as_bytes());
    assert_eq!(error("other", 4096), Err(ScramError::WrongNonce));
    assert_eq!([error(NONCE, 1), error(NONCE, u32::MAX)], [Err(ScramError::Iterations), Err(ScramError::Iterations)]);
}

#[test]
fn a_decoy_salt_depends_on_the_secret_the_user_and_the_mechanism() {
    let salt =
        |mechanism, secret: &str, user| decoy_credential(&Users::default(), mechanism, secret.as_bytes(), user).salt;
    assert_eq!(salt(Sha256, "one", "a"), salt(Sha256, "one", "a"));
    for other in [salt(Sha256, "two", "a"), salt(Sha256, "one", "b"), salt(Sha512, "one", "a")] {
        assert_ne!(salt(Sha256, "one", "a"), other);
    }
    assert_eq!(new_salt([0xff; 32]), b"1omfro7zwmumr3umxudzyj6scf", "this is 2^130 - 1 in base 36");
}

/// Fuzzes the handling of SASL messages with randomly damaged input. To fuzz for longer, run
/// `DOHLE_FUZZ_SECONDS=600 cargo test --lib mutated_sasl`.
#[test]
fn mutated_sasl_messages_never_panic_or_log_in() {
    let (stored, server) = (stored(Sha256, "pencil"), example_server());
    let client_final = format!("c=biws,r={NONCE},p={PROOF}").into_bytes();
    let server_first = format!("r={NONCE},s={SALT},i=1").into_bytes();
    for seed in seeds(5_000) {
        let rng = &mut Rng::new(seed);
        drop(ScramServer::start(Sha256, &mutate(rng, b"n,a=u=2C,n=u=2C,r=x,e=1"), &[0; 16], |_| stored.clone()));
        drop(example_client().final_message(&mutate(rng, &server_first)));
        let mutant = mutate(rng, &client_final);
        assert_eq!(server.finish(&mutant, &stored).is_ok(), mutant == client_final, "seed {seed}");
        let plain = mutate(rng, b"tim\0tim\0word");
        let is_valid = |(user, password): (&str, &str)| plain.ends_with(format!("\0{user}\0{password}").as_bytes());
        assert!(crate::security::plain::parse(&plain).is_none_or(is_valid), "seed {seed}");
    }
}
