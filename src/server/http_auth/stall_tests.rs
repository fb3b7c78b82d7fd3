//! Tests of connections whose callers stop reading, with a real HTTP/2 client and a paused clock.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, timeout};

use super::accept::serve_requests;
use super::credentials::{ConnectionInfo, PortKind};
use super::scheduler::Scheduler;
use super::unread::ResponseBudget;
use crate::base::executor::tests::TestExecutor;
use crate::grpc::limits::ADMIN_STALL_TIMEOUT;
use crate::security::Principal;

const LONG_TIME: Duration = Duration::from_secs(3_600);

async fn serve(connection: DuplexStream, routes: Router) {
    let info = Arc::new(ConnectionInfo::new(PortKind::Admin, "127.0.0.1:1".parse().unwrap()));
    let scheduler = Scheduler::new(Arc::new(TestExecutor::default()));
    Box::pin(serve_requests(connection, routes, info, &scheduler)).await;
}

/// Requests a stream that sends one frame and then stays idle. Returns the time until the server closed it.
async fn time_until_closed(window: u32) -> Option<Duration> {
    let (data, start) = (Bytes::from(vec![0; 10_000]), Instant::now());
    let frame = data.clone();
    let respond = async move |Extension(connection): Extension<Arc<ConnectionInfo>>| {
        let frames = stream::iter([io::Result::Ok(frame)]).chain(stream::pending());
        let response = http::Response::new(Body::from_stream(frames));
        ResponseBudget::new().meter(response, Principal::user("eve"), connection.unwritten.clone())
    };
    let (client, server) = duplex(64 * 1024);
    let call = async {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        let handshake = builder.initial_stream_window_size(window).handshake(TokioIo::new(client));
        let (mut sender, connection) = handshake.await.unwrap();
        let request = http::Request::get("http://node/").body(Body::empty()).unwrap();
        let (_unread, _) = tokio::join!(sender.send_request(request), connection);
    };
    let serve = serve(server, Router::new().route("/", get(respond)));
    let closed_after = timeout(LONG_TIME, async { tokio::join!(call, serve) }).await.ok().map(|_| start.elapsed());
    tokio::time::sleep(Duration::from_secs(1)).await; // lets the stream's task end
    assert!(data.is_unique(), "a closed connection should hold no response data");
    closed_after
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_closed_when_a_response_stays_unread() {
    for window in [0, 1] {
        let closed_after = time_until_closed(window).await.map(|time| time.as_secs());
        assert_eq!(closed_after, Some(ADMIN_STALL_TIMEOUT.as_secs()), "with a window of {window}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_stream_stays_open() {
    assert_eq!(time_until_closed(64 * 1024).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_closed_when_its_caller_has_vanished() {
    let http2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    for last_bytes in [http2, b"GET / HTTP/1.1\r\n\r\n"] {
        let (mut client, server) = duplex(64 * 1024);
        client.write_all(last_bytes).await.unwrap();
        let serve = serve(server, Router::new());
        assert!(timeout(LONG_TIME, serve).await.is_ok(), "the connection should not count against its user for ever");
    }
}
