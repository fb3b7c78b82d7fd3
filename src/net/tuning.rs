//! The HTTP/2 settings of each lane.
//!
//! Replication has its own credit-based flow control, so it uses large frames and windows that cover the credit. The
//! adaptive window is disabled because it overrides both window sizes. The control lane uses the defaults.

use std::time::Duration;

use tonic::transport::{Endpoint, Server};

use super::Lane;
use crate::base::limits::{
    REPLICATION_CONNECTION_WINDOW_BYTES, REPLICATION_HTTP2_FRAME_BYTES, REPLICATION_KEEPALIVE,
    REPLICATION_KEEPALIVE_TIMEOUT, REPLICATION_STREAM_WINDOW_BYTES,
};

const KEEPALIVE: Duration = REPLICATION_KEEPALIVE;
const KEEPALIVE_TIMEOUT: Duration = REPLICATION_KEEPALIVE_TIMEOUT;

impl Lane {
    /// Returns the client settings for this lane.
    pub(super) fn endpoint(self) -> Endpoint {
        // The URI is a placeholder: the connection already exists, but HTTP/2 requires an authority.
        let endpoint = Endpoint::from_static("http://peer");
        match self {
            Self::Control => endpoint,
            Self::Live | Self::CatchUp => endpoint
                .initial_stream_window_size(REPLICATION_STREAM_WINDOW_BYTES)
                .initial_connection_window_size(REPLICATION_CONNECTION_WINDOW_BYTES)
                .http2_adaptive_window(false)
                .max_frame_size(REPLICATION_HTTP2_FRAME_BYTES)
                .http2_keep_alive_interval(KEEPALIVE)
                .keep_alive_timeout(KEEPALIVE_TIMEOUT)
                .keep_alive_while_idle(true),
        }
    }

    /// Returns the server settings for this lane.
    pub fn server(self) -> Server {
        match self {
            Self::Control => Server::builder(),
            Self::Live | Self::CatchUp => Server::builder()
                .initial_stream_window_size(REPLICATION_STREAM_WINDOW_BYTES)
                .initial_connection_window_size(REPLICATION_CONNECTION_WINDOW_BYTES)
                .http2_adaptive_window(Some(false))
                .max_frame_size(REPLICATION_HTTP2_FRAME_BYTES)
                .http2_keepalive_interval(Some(KEEPALIVE))
                .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT)),
        }
    }
}
