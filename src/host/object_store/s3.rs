//! An object store in a bucket of S3 or of a compatible server, through the `object_store` crate.
//!
//! The `AWS_` environment variables choose the endpoint, the region and the source of the credentials. Certificates are
//! verified with the system's certificate authorities, or with those in `SSL_CERT_FILE`.
//!
//! The crate's errors are never passed on. They contain the body of the response, in which S3 repeats the access key
//! and the session token of a request that it rejects.

use std::borrow::Cow;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter::successors;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientOptions, GetOptions, GetRange, ObjectStore as _, ObjectStoreExt, RetryConfig, RetryError,
};
use reqwest::Url;

use super::aws_profile::{Variables, add_profile_credentials};
use super::bounded_http::BoundedConnector;
use crate::base::clock::WallMillis;
use crate::base::executor::BoxFuture;
use crate::base::object_store::{ObjectInfo, ObjectStore, push_listed};

/// The retries only bridge a single failed request, because every caller has its own backoff.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(50),
        max_backoff: Duration::from_millis(300),
        base: 3.0,
    },
    max_retries: 2,
    retry_timeout: Duration::from_secs(2),
};

/// S3 closes a connection that has been idle for 20 seconds, which would fail the next request on it.
const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// Servers ignore a range whose end they cannot parse as a signed number. No object is this large.
const MAX_RANGE_END: u64 = 1 << 50;

/// S3 allows no longer key. Listings leave such keys out, so that their limit also bounds their memory.
const MAX_KEY_BYTES: usize = 1_024;

const MAX_ERROR_CHARS: usize = 300;

pub(super) struct S3Store {
    client: AmazonS3,
    /// The start of all keys in the bucket. It is empty or ends with a slash.
    prefix: String,
}

impl S3Store {
    pub(super) fn open(
        bucket: &str,
        prefix: String,
        environment: impl Iterator<Item = (String, String)>,
    ) -> io::Result<Self> {
        // reqwest uses the process's TLS provider, and panics without one. An error means that it is already set.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();

        // Each call has a deadline that depends on its size, so the client needs none.
        let options = ClientOptions::new().with_timeout_disabled().with_pool_idle_timeout(IDLE_CONNECTION_TIMEOUT);
        let mut builder = AmazonS3Builder::new().with_client_options(options).with_retry(RETRIES);

        // A value from a file or a Kubernetes Secret often ends with a line break.
        let trimmed = environment.map(|(name, value)| (name, value.trim().to_owned()));
        let mut variables: Variables = trimmed.filter(|(_, value)| !value.is_empty()).collect();
        add_profile_credentials(&mut variables)?;

        for (name, value) in variables {
            let key = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>().ok();
            let Some(key) = key.filter(|_| name.starts_with("AWS_")) else { continue };
            if matches!(key, AmazonS3ConfigKey::Endpoint | AmazonS3ConfigKey::S3Endpoint) {
                let endpoint = parse_endpoint(&name, &value)?;
                if endpoint.scheme() == "http" {
                    builder = builder.with_allow_http(true);
                }
            }
            builder = builder.with_config(key, value);
        }

        match builder.with_http_connector(BoundedConnector).with_bucket_name(bucket).build() {
            Ok(client) => Ok(Self { client, prefix }),
            Err(error) => Err(io::Error::other(format!("failed to set up the S3 client: {}", describe(&error)))),
        }
    }

    /// Returns the client once it has credentials, which it caches. Getting them first keeps a failure of their source
    /// from being reported as one of the bucket.
    async fn authenticated(&self) -> io::Result<&AmazonS3> {
        match self.client.credentials().get_credential().await {
            Ok(_) => Ok(&self.client),
            Err(error) => {
                let cause = describe(&error);
                let message = format!("AWS_ACCESS_KEY_ID is not set, and getting a role's credentials failed: {cause}");
                Err(io::Error::other(message))
            }
        }
    }

    fn path_of(&self, key: &str) -> io::Result<Path> {
        Path::parse(format!("{}{key}", self.prefix)).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
    }

    async fn read(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let path = self.path_of(key)?;
        let client = self.authenticated().await?;
        let range = range.start..range.end.min(MAX_RANGE_END);
        if range.is_empty() {
            // HTTP has no empty ranges.
            return client.head(&path).await.map(|_| Bytes::new()).map_err(convert_read_error);
        }

        let options = GetOptions::default().with_range(Some(GetRange::Bounded(range)));
        let response = match client.get_opts(&path, options).await {
            Ok(response) => response,
            Err(error) if status_of(&error) == Some(StatusCode::RANGE_NOT_SATISFIABLE) => return Ok(Bytes::new()),
            Err(error) => return Err(convert_read_error(error)),
        };

        // The crate has compared the announced range with the requested one, but not with the length of the body.
        let length = (response.range.end - response.range.start) as usize;
        let wrong_length = || io::Error::other("the length of the server's response differs from its Content-Range");
        let mut data = Vec::with_capacity(length);
        let mut chunks = response.into_stream();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(convert_error)?;
            if chunk.len() > length - data.len() {
                return Err(wrong_length());
            }
            data.extend_from_slice(&chunk);
        }
        if data.len() == length { Ok(data.into()) } else { Err(wrong_length()) }
    }

    /// Requests one page of a listing. With a delimiter, S3 lists the directories instead of what is in them.
    async fn list_page(
        &self,
        full_prefix: &str,
        delimiter: Option<&'static str>,
        page_token: Option<String>,
    ) -> io::Result<PaginatedListResult> {
        let client = self.authenticated().await?;
        let options =
            PaginatedListOptions { delimiter: delimiter.map(Cow::Borrowed), page_token, ..Default::default() };
        let prefix = (!full_prefix.is_empty()).then_some(full_prefix);
        let mut page = client.list_paginated(prefix, options).await.map_err(convert_error)?;
        page.page_token.take_if(|token| token.is_empty());
        page.result.objects.retain(|object| is_possible_key(&object.location));
        page.result.common_prefixes.retain(is_possible_key);
        Ok(page)
    }
}

impl ObjectStore for S3Store {
    fn put<'a>(&'a self, key: &'a str, data: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let path = self.path_of(key)?;
            let client = self.authenticated().await?;
            client.put(&path, data.into()).await.map(drop).map_err(convert_error)
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(self.read(key, range))
    }

    fn list<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>> {
        Box::pin(async move {
            let full_prefix = format!("{}{prefix}", self.prefix);
            let mut objects = Vec::new();
            let mut page = self.list_page(&full_prefix, None, None).await?;
            loop {
                for object in page.result.objects {
                    // Some programs mark a directory with an object, which the crate lists without its last slash.
                    let path: &str = object.location.as_ref();
                    let Some(rest) = path.strip_prefix(full_prefix.as_str()) else { continue };
                    let modified = WallMillis(object.last_modified.timestamp_millis());
                    let info = ObjectInfo { key: format!("{prefix}{rest}"), size: object.size, modified };
                    push_listed(&mut objects, info, limit)?;
                }
                let Some(token) = page.page_token else { return Ok(objects) };
                page = self.list_page(&full_prefix, None, Some(token)).await?;
            }
        })
    }

    fn list_directories<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move {
            let full_prefix = format!("{}{prefix}", self.prefix);
            let mut names = Vec::new();
            let mut page = self.list_page(&full_prefix, Some("/"), None).await?;
            loop {
                for directory in page.result.common_prefixes {
                    let path: &str = directory.as_ref();
                    let Some(name) = path.strip_prefix(full_prefix.as_str()) else { continue };
                    push_listed(&mut names, name.to_owned(), limit)?;
                }
                let Some(token) = page.page_token else { return Ok(names) };
                page = self.list_page(&full_prefix, Some("/"), Some(token)).await?;
            }
        })
    }

    fn delete<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let mut paths: Vec<object_store::Result<Path>> = Vec::new();
            for key in keys {
                paths.push(Ok(self.path_of(key)?));
            }
            let client = self.authenticated().await?;
            let mut outcomes = client.delete_stream(stream::iter(paths).boxed());
            while let Some(outcome) = outcomes.next().await {
                if let Err(error) = outcome
                    && !is_missing_object(&error)
                {
                    return Err(convert_error(error));
                }
            }
            Ok(())
        })
    }
}

fn is_possible_key(path: &Path) -> bool {
    let key: &str = path.as_ref();
    key.len() <= MAX_KEY_BYTES
}

/// Parses the value of the variable `name`. The error does not repeat the value, which might contain a password.
fn parse_endpoint(name: &str, value: &str) -> io::Result<Url> {
    let url = Url::parse(value).ok().filter(|url| matches!(url.scheme(), "http" | "https") && !value.contains('@'));
    url.ok_or_else(|| {
        let message = format!("{name} must be a URL such as https://s3.example.com, without a user or a password");
        io::Error::new(ErrorKind::InvalidInput, message)
    })
}

fn convert_read_error(error: object_store::Error) -> io::Error {
    if is_missing_object(&error) { ErrorKind::NotFound.into() } else { convert_error(error) }
}

fn convert_error(error: object_store::Error) -> io::Error {
    io::Error::other(format!("a request to S3 failed: {}", describe(&error)))
}

/// A missing bucket has the same status as a missing object, and so has the error page of a proxy.
fn is_missing_object(error: &object_store::Error) -> bool {
    let Some(response) = find_response(error) else { return false };
    // The response to a HEAD request has no body.
    let body = response.body().unwrap_or_default();
    response.status() == Some(StatusCode::NOT_FOUND) && (body.is_empty() || error_code(body) == Some("NoSuchKey"))
}

/// Describes an error without any text that could contain credentials.
fn describe(error: &object_store::Error) -> String {
    if let Some(response) = find_response(error)
        && let Some(status) = response.status()
    {
        return match response.body().and_then(error_code) {
            Some(code) => format!("the server responded with {status} ({code})"),
            None => format!("the server responded with {status}"),
        };
    }

    // The innermost cause is the useful one, such as a refused connection. It ends where it begins to quote a response.
    let cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
    cause.chars().take_while(|c| !matches!(c, '<' | '{' | '"' | '`' | '\n')).take(MAX_ERROR_CHARS).collect()
}

/// Returns the code in the body of an error response, such as `AccessDenied`.
fn error_code(body: &str) -> Option<&str> {
    let (_, rest) = body.split_once("<Code>")?;
    let (code, _) = rest.split_once("</Code>")?;
    (code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(code)
}

fn status_of(error: &object_store::Error) -> Option<StatusCode> {
    find_response(error)?.status()
}

fn find_response(error: &object_store::Error) -> Option<&RetryError> {
    causes(error).find_map(|cause| cause.downcast_ref::<RetryError>())
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    successors(Some(error as &(dyn Error + 'static)), |&cause| cause.source())
}
