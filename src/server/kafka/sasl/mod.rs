//! SASL authentication on the Kafka port, like Kafka's `SaslServerAuthenticator`.
//!
//! ```text
//! [ApiVersions] ─► SaslHandshake ─► SaslAuthenticate … ─► other requests ─► SaslHandshake ─► SaslAuthenticate …
//! └─────────────────── first_login.rs ─────────────────┘  └──────────────────── session.rs ────────────────────┘
//! ```
//!
//! A connection reaches the request handlers only after its first login has succeeded. `exchange.rs` runs the
//! mechanisms, for both the first login and re-authentication.

mod exchange;
mod first_login;
pub(super) mod session;

pub(crate) use first_login::authenticate;
