//! Bounds the responses that the `object_store` crate reads into memory.
//!
//! The crate collects listings, errors and credentials whole, and reserves as much as their `Content-Length` announces.
//! One response of a broken server could thus end the process.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use http::StatusCode;
use http::header::RANGE;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};

/// The largest response other than part of an object. A page of 1,000 of the longest keys needs less than 2 MiB.
const MAX_RESPONSE_BYTES: usize = 8 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct BoundedConnector;

impl HttpConnector for BoundedConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(BoundedClient(client)))
    }
}

#[derive(Debug)]
struct BoundedClient(HttpClient);

#[tonic::async_trait]
impl HttpService for BoundedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let has_range = request.headers().contains_key(RANGE);
        let response = self.0.execute(request).await?;
        if has_range && response.status() == StatusCode::PARTIAL_CONTENT {
            return Ok(response); // `s3.rs` reads no more than the range
        }

        let (head, body) = response.into_parts();
        let mut chunks = body.bytes_stream();
        let mut data: Vec<u8> = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk?;
            if data.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other("the response is too large")));
            }
            data.extend_from_slice(&chunk);
        }
        Ok(HttpResponse::from_parts(head, Bytes::from(data).into()))
    }
}
