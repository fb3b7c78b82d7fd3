//! The OAUTHBEARER mechanism (RFC 7628), and the validation of signed tokens (RFC 7519) against a key set (RFC 7517).
//!
//! The key determines which algorithms are permitted, never the token. Only public keys are used, so unsigned tokens
//! and tokens that are signed with a shared secret are always rejected.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use super::principal::Principal;
use super::scram::unescape;
use crate::base::clock::WallMillis;
use crate::config::sasl::TokenRules;

#[cfg(test)]
mod tests;

/// The reason why a token was rejected. It never contains a part of the token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    #[error("the token is malformed or unsigned")]
    Malformed,
    #[error("the key set has no key for the token's key id and algorithm")]
    UnknownKey,
    #[error("the token's signature is invalid")]
    Signature,
    #[error("the token has expired or has no exp claim")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the token's issuer differs from sasl.oauthbearer.expected.issuer")]
    Issuer,
    #[error("the token's audience is not in sasl.oauthbearer.expected.audience")]
    Audience,
    #[error("the token lacks the claim that sasl.oauthbearer.sub.claim.name names")]
    Subject,
}

/// The identity that a valid token proves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedToken {
    pub principal: Principal,
    pub expires_at: WallMillis,
}

/// Parses a client's message, and returns its authorization id and its token. Extensions are ignored.
pub fn parse_message(message: &[u8]) -> Option<(Option<String>, &str)> {
    let (header, pairs) = str::from_utf8(message).ok()?.strip_prefix("n,")?.split_once(",\x01")?;
    let authorization_id = if header.is_empty() { None } else { Some(unescape(header.strip_prefix("a=")?).ok()?) };
    let credentials = pairs.strip_suffix("\x01\x01")?.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?;
    let (scheme, token) = credentials.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| (authorization_id.filter(|id| !id.is_empty()), token.trim_start()))
}

/// The public keys of a token issuer.
pub struct KeySet(Vec<PublicKey>);

struct PublicKey {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

impl KeySet {
    /// Parses a JWKS document. Skips keys that cannot verify signatures, and keys of unknown types.
    pub fn parse(document: &[u8]) -> Option<Self> {
        let document: Value = serde_json::from_slice(document).ok()?;
        Some(Self(document["keys"].as_array()?.iter().filter_map(PublicKey::parse).collect()))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Checks a token's signature, and then its claims.
    pub fn verify(&self, token: &str, rules: &TokenRules, now: WallMillis) -> Result<VerifiedToken, TokenError> {
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
        let header = decode_json(header)?;
        let algorithm = header["alg"].as_str().and_then(|name| name.parse().ok()).ok_or(TokenError::Malformed)?;
        if !header["crit"].is_null() {
            return Err(TokenError::Malformed); // the token depends on an extension, and none is supported
        }

        // The header is not verified yet, so it may only choose among the trusted keys and the algorithms that each
        // permits. A token without a key id is accepted only if there is no choice.
        let has_id = |key: &PublicKey| match header["kid"].as_str() {
            Some(id) => key.id.as_deref() == Some(id),
            None => self.0.len() == 1,
        };
        let key = self.0.iter().find(|key| has_id(key) && key.algorithms.contains(&algorithm));
        let key = key.ok_or(TokenError::UnknownKey)?;

        // Anyone can write claims, so they are not even parsed until the signature is known to be valid.
        match jsonwebtoken::crypto::verify(signature, signed.as_bytes(), &key.key, algorithm) {
            Ok(true) => check_claims(&decode_json(claims)?, rules, now),
            Ok(false) | Err(_) => Err(TokenError::Signature),
        }
    }
}

impl PublicKey {
    fn parse(jwk: &Value) -> Option<Self> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let field = |name: &str| jwk[name].as_str();
        let point = || DecodingKey::from_ec_components(field("x")?, field("y")?).ok();
        let (key, mut algorithms) = match (field("kty")?, field("crv")) {
            ("RSA", _) => {
                let key = DecodingKey::from_rsa_components(field("n")?, field("e")?).ok()?;
                (key, vec![RS256, RS384, RS512, PS256, PS384, PS512])
            }
            ("EC", Some("P-256")) => (point()?, vec![ES256]),
            ("EC", Some("P-384")) => (point()?, vec![ES384]),
            ("OKP", Some("Ed25519")) => (DecodingKey::from_ed_components(field("x")?).ok()?, vec![EdDSA]),
            _ => return None,
        };
        algorithms.retain(|algorithm| field("alg").is_none_or(|name| name.parse().ok() == Some(*algorithm)));
        let is_for_signatures = field("use").is_none_or(|usage| usage == "sig") && !algorithms.is_empty();
        is_for_signatures.then(|| Self { id: field("kid").map(str::to_owned), algorithms, key })
    }
}

fn decode_json(part: &str) -> Result<Value, TokenError> {
    let json = URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice(&json).map_err(|_| TokenError::Malformed)
}

fn check_claims(claims: &Value, rules: &TokenRules, now: WallMillis) -> Result<VerifiedToken, TokenError> {
    let millis = |claim: &str| claims[claim].as_f64().map(|seconds| (seconds * 1000.0) as i64);

    // A token cannot be revoked, so one without an expiry time is rejected.
    let expires_at = millis("exp").filter(|end| now.0 < end.saturating_add(rules.clock_skew_ms));
    let expires_at = WallMillis(expires_at.ok_or(TokenError::Expired)?);

    // The start time is optional, but one that is not a number must not count as absent.
    let has_started = |start: i64| start.saturating_sub(rules.clock_skew_ms) <= now.0;
    if !claims["nbf"].is_null() && !millis("nbf").is_some_and(has_started) {
        return Err(TokenError::NotYetValid);
    }

    // A valid signature does not identify the issuer, because several issuers can share a key set.
    if rules.issuer.as_ref().is_some_and(|issuer| claims["iss"] != *issuer) {
        return Err(TokenError::Issuer);
    }

    // As in Kafka, a token that names an audience is rejected if none is expected: it was issued for another service.
    let is_expected = |audience: &Value| rules.audiences.iter().any(|expected| audience == expected);
    let is_for_us = match &claims["aud"] {
        Value::Null => rules.audiences.is_empty(),
        Value::Array(audiences) => audiences.iter().any(is_expected),
        audience => is_expected(audience),
    };
    if !is_for_us {
        return Err(TokenError::Audience);
    }

    let user = claims[&rules.user_claim].as_str().filter(|user| !user.trim().is_empty()).ok_or(TokenError::Subject)?;
    Ok(VerifiedToken { principal: Principal::user(user), expires_at })
}
