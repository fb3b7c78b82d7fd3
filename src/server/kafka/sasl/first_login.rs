//! Authenticates a new connection, before it may send any other request.
//!
//! The client is not trusted yet. It gets one small frame at a time, and only the bodies of ApiVersions and the SASL
//! requests are decoded. No byte beyond the last SASL frame is read, so the connection can move on without a buffer.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::exchange::{Exchange, LoginError, Step};
use super::session::SaslSession;
use crate::base::network::Connection;
use crate::kafka_wire::frame::{FrameError, peek_length};
use crate::kafka_wire::header::HeaderError;
use crate::kafka_wire::messages::api_versions::ApiVersionsRequest;
use crate::kafka_wire::messages::sasl_authenticate::SaslAuthenticateRequest;
use crate::kafka_wire::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use crate::kafka_wire::{ApiKey, ErrorCode, Frame, Message, RequestHeader, Writer};
use crate::security::Principal;
use crate::server::kafka::api::api_versions;
use crate::server::kafka::listener_context::ListenerContext;
use crate::server::kafka::request::context::{Client, RequestContext};
use crate::server::kafka::transport::disconnect::DisconnectReason;

/// How long a connection stays open after a rejected login, unless the client closes it first.
const FAILED_LOGIN_LINGER: Duration = Duration::from_millis(100);

/// ApiVersions requests before a login. A client needs a second one if its first version is not supported.
const MAX_API_VERSIONS_BEFORE_LOGIN: usize = 4;

/// Runs a connection's first login. The caller must wait for current metadata first, and limit how long this takes.
pub(crate) async fn authenticate(
    stream: &mut Connection,
    context: &Arc<ListenerContext>,
    from: SocketAddr,
) -> Result<SaslSession, DisconnectReason> {
    let mut exchange = Exchange::new(Arc::clone(context), from, None);
    let (header, request) = read_handshake(stream, context, from, exchange.max_frame_bytes()).await?;
    let response = exchange.handshake(&request.mechanism).await;
    respond(stream, &header, &response).await?;
    if response.error_code.is_error() {
        return Err(DisconnectReason::LoginFailed);
    }
    loop {
        let frame = read_frame(stream, exchange.max_frame_bytes()).await?;
        let step = match header.version {
            0 => handle_raw_token(stream, &mut exchange, &frame).await?,
            _ => handle_request(stream, &mut exchange, frame).await?,
        };
        match step {
            Step::Continue => {}
            Step::Done(login) => return Ok(SaslSession::new(login)),
            Step::Failed => {
                // kafka-python discards a response that arrives together with the end of the stream, and would report
                // a lost connection instead of the wrong password.
                drop(timeout(FAILED_LOGIN_LINGER, stream.read_u8()).await);
                return Err(DisconnectReason::LoginFailed);
            }
        }
    }
}

/// Answers ApiVersions requests until the client sends its SaslHandshake request.
async fn read_handshake(
    stream: &mut Connection,
    context: &Arc<ListenerContext>,
    from: SocketAddr,
    max_bytes: usize,
) -> Result<(RequestHeader, SaslHandshakeRequest), DisconnectReason> {
    for remaining in (0..=MAX_API_VERSIONS_BEFORE_LOGIN).rev() {
        let (header, response) = match RequestHeader::decode(read_frame(stream, max_bytes).await?) {
            Ok((header, body)) if header.api == ApiKey::SaslHandshake => {
                let request = SaslHandshakeRequest::decode(header.version, body)?;
                return Ok((header, request));
            }
            _ if remaining == 0 => break,
            Ok((header, body)) if header.api == ApiKey::ApiVersions => {
                let request = ApiVersionsRequest::decode(header.version, body)?;
                let client = Client::new(Arc::clone(context), from, stream.local_addr()?, Principal::anonymous());
                let context = RequestContext::new(Rc::new(client), header.clone(), api_versions::NEEDS);
                (header, api_versions::handle(&context, request))
            }
            Ok((header, _)) => return Err(DisconnectReason::NotLoggedIn { api: header.api }),
            Err(HeaderError::UnsupportedVersion { api: ApiKey::ApiVersions, correlation_id, .. }) => {
                api_versions::unsupported_version(correlation_id)
            }
            Err(error) => return Err(error.into()),
        };
        if response.error_code.is_error() {
            context.metrics.errors.record(ApiKey::ApiVersions, [(response.error_code, 1)].into());
        }
        respond(stream, &header, &response).await?;
    }
    Err(DisconnectReason::NotLoggedIn { api: ApiKey::ApiVersions })
}

/// Handles a frame after SaslHandshake v0. Such frames have no header, so a failure can only close the connection.
async fn handle_raw_token(stream: &mut Connection, exchange: &mut Exchange, token: &[u8]) -> io::Result<Step> {
    let (response, step) = exchange.step(token).await;
    if !matches!(step, Step::Failed) {
        write_frame(stream, &response.auth_bytes).await?;
    }
    Ok(step)
}

/// Handles a frame after SaslHandshake v1, which must be a SaslAuthenticate request.
async fn handle_request(
    stream: &mut Connection,
    exchange: &mut Exchange,
    frame: Bytes,
) -> Result<Step, DisconnectReason> {
    let (header, body) = RequestHeader::decode(frame)?;
    match header.api {
        ApiKey::SaslAuthenticate => {
            let request = SaslAuthenticateRequest::decode(header.version, body)?;
            let (response, step) = exchange.step(&request.auth_bytes).await;
            respond(stream, &header, &response).await?;
            Ok(step)
        }
        ApiKey::SaslHandshake => {
            exchange.fail(LoginError::IllegalState, Instant::now()).await;
            let response = SaslHandshakeResponse { error_code: ErrorCode::IllegalSaslState, ..Default::default() };
            respond(stream, &header, &response).await?;
            Ok(Step::Failed)
        }
        api => Err(DisconnectReason::NotLoggedIn { api }),
    }
}

/// Reads exactly one frame. The buffer grows with the bytes received, not with the size that the frame declares.
async fn read_frame(stream: &mut Connection, max_bytes: usize) -> Result<Bytes, DisconnectReason> {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix).await?;
    let length = match peek_length(&prefix, max_bytes) {
        Err(FrameError::TooLong { length, .. }) => return Err(DisconnectReason::LoginTooLarge { length, max_bytes }),
        length => length?.unwrap_or_default(),
    };
    let mut frame = Vec::new();
    let received = stream.take(length as u64).read_to_end(&mut frame).await?;
    if received < length { Err(DisconnectReason::TruncatedRequest { received }) } else { Ok(frame.into()) }
}

async fn respond(
    stream: &mut Connection,
    header: &RequestHeader,
    response: &impl Message,
) -> Result<(), DisconnectReason> {
    let body = Frame::response(&mut Writer::new(), header, response)?.body();
    Ok(write_frame(stream, &body).await?)
}

async fn write_frame(stream: &mut Connection, body: &[u8]) -> io::Result<()> {
    let length = i32::try_from(body.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), body].concat()).await?;
    stream.flush().await
}
