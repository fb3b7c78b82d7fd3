"""An S3 server that can be paused or killed, and a link to it that can be cut, paused or slowed down."""

import contextlib
import signal
import socket
import subprocess
import threading
import time
import urllib.request
from pathlib import Path

from harness import free_port, wait_until

BUCKET = "records"
SCRIPTS = Path(__file__).resolve().parent.parent

# A slow link passes on pieces of this size, and waits before each piece.
SLOW_PIECE_BYTES = 32 * 1024
SLOW_PIECE_SECONDS = 0.1


class Server:
    """`kind` is "moto" or "minio". Leaving the `with` block kills the server."""

    def __init__(self, kind, directory):
        self.kind = kind
        self.directory = directory
        self.port = free_port()
        self.process = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process:
            self.kill()

    def start(self):
        """Starts or restarts the server, and returns when it has the bucket."""
        command = [SCRIPTS / f"{self.kind}-server.sh", str(self.port)]
        if self.kind == "minio":
            (self.directory / "objects" / BUCKET).mkdir(parents=True, exist_ok=True)
            command.append(self.directory)
        log_path = self.directory / "server.log"
        with log_path.open("a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

        method, path = ("PUT", BUCKET) if self.kind == "moto" else ("GET", "minio/health/cluster")

        def responds():
            assert self.process.poll() is None, log_path.read_text()[-2000:]
            request = urllib.request.Request(f"http://127.0.0.1:{self.port}/{path}", method=method)
            with urllib.request.urlopen(request, timeout=60):
                return True

        wait_until(responds)

    def kill(self):
        self.process.kill()
        self.process.wait()

    @contextlib.contextmanager
    def paused(self):
        self.process.send_signal(signal.SIGSTOP)
        yield
        self.process.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def killed(self):
        """Only MinIO keeps its objects through this."""
        self.kill()
        yield
        self.start()


class Link:
    """A TCP proxy. Its faults strike at any byte, so a request may fail before or after it has taken effect."""

    def __init__(self, server_port):
        self.server_port = server_port
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.fault = None
        self.changed = threading.Condition()
        threading.Thread(target=self.accept, daemon=True).start()

    def cut(self):
        """Closes each connection when it next carries data."""
        return self.inject("cut")

    def paused(self):
        """Holds all data back, and delivers it afterwards, even if its sender has given up."""
        return self.inject("paused")

    def slow(self):
        return self.inject("slow")

    @contextlib.contextmanager
    def inject(self, fault):
        self.fault = fault
        yield
        with self.changed:
            self.fault = None
            self.changed.notify_all()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            threading.Thread(target=self.connect, args=[client], daemon=True).start()

    def connect(self, client):
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server_port)) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=self.relay, args=[server, client], daemon=True)
            responses.start()
            self.relay(client, server)
            responses.join()

    def relay(self, source, destination):
        with contextlib.suppress(OSError):
            while data := source.recv(SLOW_PIECE_BYTES):
                with self.changed:
                    self.changed.wait_for(lambda: self.fault != "paused")
                if self.fault == "cut":
                    break
                if self.fault == "slow":
                    time.sleep(SLOW_PIECE_SECONDS)
                destination.sendall(data)
        # This also ends the relay in the other direction.
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
