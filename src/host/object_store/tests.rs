//! Tests the directory store on real files, and the S3 store against a server with fixed responses.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use rustix::fs::{CWD, Mode, mkfifoat};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::directory::write_object;
use super::s3::S3Store;
use super::{MAX_DIRECTORY_CALLS, SystemObjectStores};
use crate::base::clock::WallMillis;
use crate::base::executor::tests::TestExecutor;
use crate::base::object_store::tests::check_behaviour;
use crate::base::object_store::{ObjectInfo, ObjectStore, ObjectStoreFactory};
use crate::base::sync::Mutex;
use crate::host::executor::ThreadExecutor;

fn open_directory(root: &Path) -> Arc<dyn ObjectStore> {
    let stores = SystemObjectStores::new(Arc::new(ThreadExecutor::default()));
    stores.open(&format!("file://{}", root.display())).unwrap()
}

#[tokio::test]
async fn a_directory_behaves_like_an_object_store_and_keeps_only_its_root() {
    let root = TempDir::new().unwrap();
    check_behaviour(&*open_directory(root.path())).await;
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_missing_root_is_not_created_and_does_not_look_empty() {
    let mount = TempDir::new().unwrap();
    let root = mount.path().join("store");
    let store = open_directory(&root);
    let errors = [
        store.put("a/b", Bytes::new()).await.unwrap_err(),
        store.get("a/b", 0..1).await.unwrap_err(),
        store.list("a/", 1).await.unwrap_err(),
        store.list_directories("", 1).await.unwrap_err(),
        store.delete(&["a/b".to_owned()]).await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.kind(), ErrorKind::Other);
        assert!(error.to_string().ends_with("store does not exist; create or mount it"), "{error}");
    }
    assert!(!root.exists());

    fs::create_dir(&root).unwrap();
    store.put("a/b", Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn a_key_cannot_leave_the_directory() {
    let mount = TempDir::new().unwrap();
    let outside = mount.path().join("outside");
    fs::write(&outside, "secret").unwrap();
    fs::create_dir(mount.path().join("store")).unwrap();
    let store = open_directory(&mount.path().join("store"));
    for key in ["../outside".to_owned(), outside.display().to_string()] {
        assert_eq!(store.get(&key, 0..9).await.unwrap_err().kind(), ErrorKind::InvalidInput);
        assert_eq!(store.put(&key, Bytes::new()).await.unwrap_err().kind(), ErrorKind::InvalidInput);
        assert_eq!(store.delete(&[key]).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
    assert_eq!(store.list("../", 9).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    assert_eq!(store.list_directories("../", 9).await.unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[tokio::test]
async fn no_link_below_the_root_is_followed() {
    let mount = TempDir::new().unwrap();
    let [root, outside] = ["store", "outside"].map(|name| mount.path().join(name));
    let secret = outside.join("secret");
    fs::create_dir_all(root.join("a")).unwrap();
    fs::create_dir_all(outside.join("empty")).unwrap();
    fs::write(&secret, "secret").unwrap();
    symlink(&outside, root.join("a/directory")).unwrap();
    symlink(&secret, root.join("a/file")).unwrap();
    let store = open_directory(&root);

    // What is behind a link must not look missing either, because it may be the cluster's own data.
    let errors = [
        store.get("a/file", 0..9).await.unwrap_err(),
        store.get("a/directory/secret", 0..9).await.unwrap_err(),
        store.put("a/directory/secret", Bytes::new()).await.unwrap_err(),
        store.put("a/directory/new/object", Bytes::new()).await.unwrap_err(),
        store.list("a/directory/", 9).await.unwrap_err(),
        store.list_directories("a/directory/", 9).await.unwrap_err(),
        store.delete(&["a/directory/secret".to_owned()]).await.unwrap_err(),
        store.delete(&["a/directory/empty/missing".to_owned()]).await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.kind(), ErrorKind::Other);
        assert!(error.to_string().contains("is a symbolic link"), "{error}");
    }

    // A link itself is listed, replaced and deleted like an object.
    let keys: Vec<String> = store.list("", 9).await.unwrap().into_iter().map(|object| object.key).collect();
    assert_eq!(keys, ["a/directory", "a/file"]);
    assert!(store.list_directories("a/", 9).await.unwrap().is_empty());
    store.put("a/file", Bytes::from_static(b"x")).await.unwrap();
    store.delete(&keys).await.unwrap();

    assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 2);
    assert_eq!(fs::read_to_string(&secret).unwrap(), "secret");
}

#[tokio::test]
async fn the_root_may_be_a_link() {
    let mount = TempDir::new().unwrap();
    let [root, link] = ["store", "link"].map(|name| mount.path().join(name));
    fs::create_dir(&root).unwrap();
    symlink(&root, &link).unwrap();
    check_behaviour(&*open_directory(&link)).await;
}

#[tokio::test]
async fn a_listing_does_not_descend_without_limit() {
    let root = TempDir::new().unwrap();
    fs::create_dir_all(root.path().join("a/".repeat(40))).unwrap();
    let error = open_directory(root.path()).list("", 9).await.unwrap_err();
    assert!(error.to_string().contains("nested too deeply"), "{error}");
}

#[test]
fn an_object_is_synced_before_it_gets_its_name_and_its_directories_afterwards() {
    let root = TempDir::new().unwrap();
    let object = root.path().join("a/b/key");
    let syncs = Mutex::new(Vec::new());
    let record_sync = |file: &File| -> std::io::Result<()> {
        let metadata = file.metadata()?;
        assert!(metadata.is_dir() || metadata.len() == 4, "the data should be written before it is synced");
        syncs.lock().push((metadata.ino(), object.exists()));
        Ok(())
    };
    write_object(root.path(), "a/b/key", b"data", &record_sync).unwrap();

    let expected = [("a/b/key", false), ("a/b", true), ("a", true), (".", true)];
    let expected = expected.map(|(path, is_named)| (fs::metadata(root.path().join(path)).unwrap().ino(), is_named));
    assert_eq!(*syncs.lock(), expected);
}

#[test]
fn a_write_fails_if_a_sync_does() {
    for is_directory in [false, true] {
        let root = TempDir::new().unwrap();
        let sync = |file: &File| -> std::io::Result<()> {
            if file.metadata()?.is_dir() == is_directory { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
        };
        let error = write_object(root.path(), "a/key", b"data", &sync).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), usize::from(is_directory));
    }
}

#[tokio::test]
async fn partial_files_are_hidden_and_the_old_ones_are_removed() {
    let root = TempDir::new().unwrap();
    let [old, recent, foreign] = [".dohle-partial-1", ".dohle-partial-2", ".other"].map(|name| root.path().join(name));
    File::create(&old).unwrap().set_modified(UNIX_EPOCH).unwrap();
    File::create(&foreign).unwrap().set_modified(UNIX_EPOCH).unwrap();
    File::create(&recent).unwrap();

    let store = open_directory(root.path());
    store.put("key", Bytes::new()).await.unwrap();
    let modified = WallMillis(fs::metadata(root.path().join("key")).unwrap().mtime() * 1_000);
    assert_eq!(store.list("", 9).await.unwrap(), [ObjectInfo { key: "key".to_owned(), size: 0, modified }]);
    assert_eq!([old.exists(), recent.exists(), foreign.exists()], [false, true, true]);
}

#[tokio::test]
async fn a_fifo_is_a_missing_object_and_holds_no_thread() {
    let root = TempDir::new().unwrap();
    mkfifoat(CWD, root.path().join("key"), Mode::RUSR).unwrap();
    let store = open_directory(root.path());
    for _ in 0..=MAX_DIRECTORY_CALLS {
        assert_eq!(store.get("key", 0..1).await.unwrap_err().kind(), ErrorKind::NotFound);
    }

    store.put("key", Bytes::from_static(b"x")).await.unwrap();
    assert_eq!(store.get("key", 0..1).await.unwrap(), Bytes::from_static(b"x"));
}

#[tokio::test(start_paused = true)]
async fn a_hung_mount_holds_a_limited_number_of_threads() {
    let root = TempDir::new().unwrap();
    let url = format!("file://{}", root.path().display());
    // This executor runs no job by itself.
    let executor = Arc::new(TestExecutor::default());
    let stores = SystemObjectStores::new(Arc::<TestExecutor>::clone(&executor));

    // The second round shows that the permits return when the mount recovers.
    for _ in 0..2 {
        for _ in 0..3 * MAX_DIRECTORY_CALLS {
            let store = stores.open(&url).unwrap();
            assert_eq!(store.get("key", 0..1).await.unwrap_err().kind(), ErrorKind::TimedOut);
        }
        let jobs = std::mem::take(&mut *executor.jobs.0.lock());
        assert_eq!(jobs.len(), MAX_DIRECTORY_CALLS);
        for job in jobs {
            job();
        }
    }
}

fn open_s3(endpoint: &str) -> std::io::Result<S3Store> {
    let credentials = [
        ("AWS_ACCESS_KEY_ID", "the-key\n"),
        ("AWS_SECRET_ACCESS_KEY", "the-secret"),
        ("AWS_SESSION_TOKEN", "the-token"),
    ];
    open_s3_with(endpoint, &credentials)
}

fn open_s3_with(endpoint: &str, credentials: &[(&str, &str)]) -> std::io::Result<S3Store> {
    let common = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_METADATA_ENDPOINT", endpoint),
        // An explicit proxy that excludes the server overrides the proxy of the machine that runs the test.
        ("AWS_PROXY_URL", "http://127.0.0.1:1"),
        ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
    ];
    let environment = common.iter().chain(credentials).map(|&(name, value)| (name.to_owned(), value.to_owned()));
    S3Store::open("logs", "eu/".to_owned(), environment)
}

/// The first line and the headers of each request that a server has received.
type Requests = Arc<Mutex<Vec<String>>>;

/// Returns a store with fixed credentials for a new server. See [`start_server`].
async fn serve(responses: &[(&str, &str)]) -> (S3Store, Requests) {
    let (endpoint, requests) = start_server(responses).await;
    (open_s3(&endpoint).unwrap(), requests)
}

/// Starts a server that sends these responses to requests without a body, and repeats the last one. Each has a status,
/// which further header lines may follow, and a body. Returns the server's URL.
async fn start_server(responses: &[(&str, &str)]) -> (String, Requests) {
    let format_response = |(status, body): &(&str, &str)| {
        let headers = "ETag: \"1\"\r\nLast-Modified: Tue, 05 Nov 2024 15:01:15 GMT\r\nConnection: close";
        format!("HTTP/1.1 {status}\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    };
    let responses: Vec<String> = responses.iter().map(format_response).collect();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());

    let requests = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&requests);
    tokio::spawn(async move {
        for index in 0..usize::MAX {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut lines = BufReader::new(&mut socket).lines();
            let mut request = String::new();
            while !request.ends_with("\n\n") {
                request += &lines.next_line().await.unwrap().unwrap();
                request += "\n";
            }
            received.lock().push(request);
            let response = &responses[index.min(responses.len() - 1)];
            drop(socket.write_all(response.as_bytes()).await); // the client may stop reading
        }
    });
    (endpoint, requests)
}

#[tokio::test]
async fn s3_reads_distinguish_short_and_missing_objects_from_failures() {
    let partial = "206 Partial Content\r\nContent-Range: bytes 2-4/5";
    let cases = [
        ((partial, "234"), Ok("234")),
        (("416 Range Not Satisfiable", "<Error><Code>InvalidRange</Code></Error>"), Ok("")),
        (("404 Not Found", "<Error><Code>NoSuchKey</Code></Error>"), Err(ErrorKind::NotFound)),
        (("404 Not Found", "<Error><Code>NoSuchBucket</Code></Error>"), Err(ErrorKind::Other)),
        (("404 Not Found", "no such route"), Err(ErrorKind::Other)),
        ((partial, "23"), Err(ErrorKind::Other)),
        ((partial, "2345"), Err(ErrorKind::Other)),
    ];
    let (store, requests) = serve(&cases.map(|(response, _)| response)).await;
    for (response, expected) in cases {
        let read = store.get("a/b", 2..u64::MAX).await.map_err(|error| error.kind());
        assert_eq!(read, expected.map(Bytes::from), "{response:?}");
    }
    assert_eq!(requests.lock()[0].lines().next(), Some("GET /logs/eu/a/b HTTP/1.1"));
}

#[tokio::test]
async fn s3_listings_follow_pages_up_to_their_limit() {
    let page = |key: &str, next: &str| {
        let object = format!("<Key>{key}</Key><Size>7</Size><LastModified>2024-11-05T15:01:15Z</LastModified>");
        format!("<ListBucketResult><Contents>{object}</Contents>{next}</ListBucketResult>")
    };
    let next = "<IsTruncated>true</IsTruncated><NextContinuationToken>more</NextContinuationToken>";
    let pages = [page("eu/a/", next), page("eu/a/x", next), page("eu/a/y/z", ""), page("eu/a/x", next)];
    let (store, requests) = serve(&pages.each_ref().map(|page| ("200 OK", page.as_str()))).await;

    let modified = WallMillis(1_730_818_875_000);
    let expected = ["a/x", "a/y/z"].map(|key| ObjectInfo { key: key.to_owned(), size: 7, modified });
    assert_eq!(store.list("a/", 2).await.unwrap(), expected);
    assert!(requests.lock()[1].contains("continuation-token=more"));
    // The server now repeats its last page forever.
    assert_eq!(store.list("a/", 2).await.unwrap_err().kind(), ErrorKind::FileTooLarge);
}

#[tokio::test]
async fn s3_errors_contain_no_credentials_and_are_retried_only_briefly() {
    let body = "<Error><Code>SignatureDoesNotMatch</Code><AWSAccessKeyId>the-key</AWSAccessKeyId>\
                <CanonicalRequest>x-amz-security-token:the-token</CanonicalRequest></Error>";
    let (store, requests) = serve(&[("403 Forbidden", body), ("503 Service Unavailable", "the-token")]).await;
    for expected in ["403 Forbidden (SignatureDoesNotMatch)", "503 Service Unavailable"] {
        let error = store.get("key", 0..1).await.unwrap_err();
        assert_eq!(error.to_string(), format!("a request to S3 failed: the server responded with {expected}"));
    }
    assert!(requests.lock().len() <= 4);

    for endpoint in ["https://the-key:the-secret@example.com", "minio:9000"] {
        let Err(error) = open_s3(endpoint) else { panic!("{endpoint} was accepted") };
        let message = error.to_string();
        assert!(message.starts_with("AWS_ENDPOINT_URL must be a URL") && !message.contains("the-"), "{message}");
    }
}

#[tokio::test]
async fn s3_listings_are_bounded_in_bytes() {
    let object = format!("<Key>eu/a/{}</Key><Size>7</Size>", "x".repeat(2_000));
    let object = format!("<Contents>{object}<LastModified>2024-11-05T15:01:15Z</LastModified></Contents>");
    let pages = [object, " ".repeat(8 << 20)].map(|content| format!("<ListBucketResult>{content}</ListBucketResult>"));
    let (store, _) = serve(&pages.each_ref().map(|page| ("200 OK", page.as_str()))).await;

    assert_eq!(store.list("a/", 2).await.unwrap().len(), 0);
    let error = store.list("a/", 2).await.unwrap_err();
    assert!(error.to_string().contains("too large"), "{error}");
}

/// The response of a container's or an instance's service for credentials.
const ROLE_CREDENTIALS: &str = r#"{
    "AccessKeyId": "role-key", "SecretAccessKey": "s", "Token": "role-token", "Expiration": "2999-01-01T00:00:00Z"
}"#;

/// Returns a home directory whose credentials file has several profiles.
fn home_with_profiles() -> TempDir {
    let home = TempDir::new().unwrap();
    let lines = [
        "[default]",
        "aws_access_key_id = default-key",
        "# aws_access_key_id = old-key",
        "aws_secret_access_key = the-secret",
        "[ logs ] ; a comment",
        "AWS_ACCESS_KEY_ID=logs-key",
        "aws_secret_access_key=the-secret",
        "aws_session_token=logs-token==",
        "[incomplete]",
        "aws_access_key_id =",
        "aws_secret_access_key = the-secret",
        "[assuming]",
        "aws_access_key_id = the-key",
        "aws_secret_access_key = the-secret",
        "role_arn = arn:aws:iam::123456789012:role/dohle",
    ];
    fs::create_dir(home.path().join(".aws")).unwrap();
    fs::write(home.path().join(".aws/credentials"), lines.join("\r\n")).unwrap();
    home
}

/// Reads an object, and checks the key and the session token with which that request was signed.
async fn assert_signed_with(store: &S3Store, requests: &Requests, key: &str, token: Option<&str>) {
    store.get("key", 0..0).await.unwrap();
    let request = requests.lock().last().unwrap().clone();
    assert!(request.contains(&format!("Credential={key}/")), "{request}");
    assert_eq!(request.lines().find_map(|line| line.strip_prefix("x-amz-security-token: ")), token);
}

#[tokio::test]
async fn s3_uses_a_profile_unless_the_environment_has_keys() {
    let home = home_with_profiles();
    let file = home.path().join(".aws/credentials");
    let in_home = ("HOME", home.path().to_str().unwrap());
    let in_file = ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap());
    let logs = ("AWS_PROFILE", "logs");

    let (endpoint, requests) = start_server(&[("200 OK", "")]).await;
    for (variables, key, token) in [
        (vec![in_home, ("AWS_SESSION_TOKEN", "stale")], "default-key", None),
        (vec![in_home, logs], "logs-key", Some("logs-token==")),
        (vec![in_home, ("AWS_WEB_IDENTITY_TOKEN_FILE", "/without-a-role")], "default-key", None),
        (vec![in_file, ("AWS_ACCESS_KEY_ID", "")], "default-key", None),
        (vec![in_home, logs, ("AWS_ACCESS_KEY_ID", "own-key"), ("AWS_SECRET_ACCESS_KEY", "s")], "own-key", None),
    ] {
        let store = open_s3_with(&endpoint, &variables).unwrap();
        assert_signed_with(&store, &requests, key, token).await;
    }
}

#[test]
fn s3_does_not_fall_back_to_a_role_if_the_selected_profile_is_unusable() {
    let home = home_with_profiles();
    let in_home = ("HOME", home.path().to_str().unwrap());
    for (variables, expected) in [
        (vec![in_home, ("AWS_PROFILE", "other")], "the file has no such profile"),
        (vec![in_home, ("AWS_PROFILE", "incomplete")], "it must have aws_access_key_id"),
        (vec![in_home, ("AWS_PROFILE", "assuming")], "no role_arn"),
        (vec![in_home, ("AWS_SHARED_CREDENTIALS_FILE", "/missing")], "default in /missing"),
        (vec![("AWS_PROFILE", "logs")], "HOME is not set"),
    ] {
        let Err(error) = open_s3_with("http://127.0.0.1:1", &variables) else { panic!("{variables:?} was accepted") };
        let message = error.to_string();
        assert!(message.contains(expected) && !message.contains("the-"), "{message}");
    }
}

#[tokio::test]
async fn s3_uses_the_role_of_an_instance_without_other_credentials() {
    let home = home_with_profiles();
    fs::write(home.path().join(".aws/credentials"), "[default]\nregion = eu-west-1\n").unwrap();
    for home in [home.path().to_str().unwrap(), "/missing"] {
        let responses = ["session", "dohle", ROLE_CREDENTIALS, ""].map(|body| ("200 OK", body));
        let (endpoint, requests) = start_server(&responses).await;
        let store = open_s3_with(&endpoint, &[("HOME", home)]).unwrap();
        assert_signed_with(&store, &requests, "role-key", Some("role-token")).await;
    }
}

#[tokio::test]
async fn s3_uses_the_role_of_a_pod() {
    let directory = TempDir::new().unwrap();
    let token_file = directory.path().join("token");
    fs::write(&token_file, "pod-token").unwrap();
    let (endpoint, requests) = start_server(&[("200 OK", ROLE_CREDENTIALS), ("200 OK", "")]).await;
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", endpoint.as_str()),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token_file.to_str().unwrap()),
    ];

    let store = open_s3_with(&endpoint, &variables).unwrap();
    assert_signed_with(&store, &requests, "role-key", Some("role-token")).await;
    assert!(requests.lock()[0].contains("authorization: pod-token"));
}
