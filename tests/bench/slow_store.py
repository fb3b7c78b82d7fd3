"""A minimal S3 server for benchmarks, which delays every request and counts them.

A real store runs on other machines. This one therefore computes no checksums and checks no signatures, so that it takes
as little CPU time as possible from the brokers. It serves one bucket, of any name.
"""

import http.client, itertools, json, multiprocessing, re, shutil, tempfile, threading, time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

COUNTS_PATH = "/counts"
PAGE_KEYS = 1000  # as in S3, so that a long listing counts as several requests


class SlowStore:
    """The server, in a process of its own. Leaving the `with` block kills it and deletes its objects."""

    def __init__(self, delay_seconds):
        self.directory = Path(tempfile.mkdtemp(prefix="dohle-store-"))
        with Server(self.directory, delay_seconds) as server:
            self.port = server.server_port
            self.process = multiprocessing.get_context("fork").Process(target=server.serve_forever)
            self.process.start()
        self.url = "s3://bench"
        credentials = {"AWS_ACCESS_KEY_ID": "unused", "AWS_SECRET_ACCESS_KEY": "unused"}
        self.environment = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.port}", "NO_PROXY": "127.0.0.1"} | credentials

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.join()
        shutil.rmtree(self.directory, ignore_errors=True)

    def get(self, path):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)
        try:
            connection.request("GET", path)
            return connection.getresponse().read()
        finally:
            connection.close()

    def count_requests(self):
        """Returns the number of requests so far, as PUT, GET, LIST and DELETE."""
        return Counter(json.loads(self.get(COUNTS_PATH)))

    def list_paths(self):
        """Returns the path of every object, for `get`."""
        paths, token = [], ""
        while True:
            page = self.get(f"/bench?list-type=2&continuation-token={token}").decode()
            paths += [f"/bench/{key}" for key in re.findall("<Key>(.*?)</Key>", page)]
            if "<NextContinuationToken>" not in page:
                return paths
            token = re.search("<NextContinuationToken>(.*?)<", page)[1]


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, directory, delay_seconds):
        super().__init__(("127.0.0.1", 0), Handler)
        self.directory, self.delay_seconds = directory, delay_seconds
        self.objects = {}  # the file and the size for each key
        self.counts, self.file_numbers, self.lock = Counter(), itertools.count(), threading.Lock()

    def handle_error(self, *_):
        """Ignores the connections that end when a broker is killed."""


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def begin(self, kind):
        """Counts and delays the request, and returns its key."""
        with self.server.lock:
            self.server.counts[kind] += 1
        time.sleep(self.server.delay_seconds)
        return unquote(urlsplit(self.path).path).removeprefix("/").partition("/")[2]

    def send_head(self, status, length, headers=None):
        self.send_response(status)
        fixed = {"Content-Length": length, "ETag": '"0"', "Last-Modified": self.date_time_string()}
        for name, value in (fixed | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()

    def send_text(self, status, text=""):
        self.send_head(status, len(text.encode()))
        self.wfile.write(text.encode())

    def read_body(self):
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def do_PUT(self):
        key, body = self.begin("PUT"), self.read_body()
        file = self.server.directory / str(next(self.server.file_numbers))
        file.write_bytes(body)
        self.server.objects[key] = (file, len(body))
        self.send_text(200)

    def do_POST(self):
        """Handles DeleteObjects."""
        self.begin("DELETE")
        keys = re.findall("<Key>(.*?)</Key>", self.read_body().decode())
        for key in keys:
            if deleted := self.server.objects.pop(key, None):
                deleted[0].unlink()
        entries = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
        self.send_text(200, f"<DeleteResult>{entries}</DeleteResult>")

    def do_GET(self):
        query = {name: values[0] for name, values in parse_qs(urlsplit(self.path).query).items()}
        if self.path == COUNTS_PATH:
            with self.server.lock:
                self.send_text(200, json.dumps(self.server.counts))
        elif "list-type" in query:
            self.begin("LIST")
            self.send_listing(query.get("prefix", ""), "delimiter" in query, query.get("continuation-token", ""))
        elif found := self.server.objects.get(self.begin("GET")):
            self.send_object(*found)
        else:
            self.send_text(404, "<Error><Code>NoSuchKey</Code></Error>")

    def send_object(self, path, size):
        wanted = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
        start, end = (int(wanted[1]), min(int(wanted[2]) + 1, size)) if wanted else (0, size)
        if start >= end:
            return self.send_text(416 if wanted else 200)
        with path.open("rb") as file:
            content_range = {"Content-Range": f"bytes {start}-{end - 1}/{size}"}
            self.send_head(206 if wanted else 200, end - start, content_range if wanted else None)
            self.connection.sendfile(file, start, end - start)

    def send_listing(self, prefix, lists_directories, after):
        entries = {}
        for key, (_, size) in self.server.objects.copy().items():
            if not key.startswith(prefix):
                continue
            directory, slash, _ = key.removeprefix(prefix).partition("/")
            if lists_directories and slash:
                name = f"{prefix}{directory}/"
                entries[name] = f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"
            else:
                modified = "<LastModified>2025-01-01T00:00:00.000Z</LastModified>"
                entries[key] = f"<Contents><Key>{key}</Key>{modified}<Size>{size}</Size></Contents>"
        names = sorted(name for name in entries if name > after)
        page = names[:PAGE_KEYS]
        token = f"<NextContinuationToken>{page[-1]}</NextContinuationToken>" if len(names) > PAGE_KEYS else ""
        # Parsers expect all elements of one kind to be adjacent.
        elements = "".join(sorted((entries[name] for name in page), key=lambda entry: entry.startswith("<Common")))
        self.send_text(200, f"<ListBucketResult>{token}{elements}</ListBucketResult>")
