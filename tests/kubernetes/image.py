"""Writes a container image to stdout, in the format of `docker save`: `image.py TAG PROGRAM`.

The image has only the program, and this machine's libraries and certificate authorities. It is laid out like
deploy/Dockerfile's.
"""

import hashlib
import io
import json
import os
import platform
import re
import subprocess
import sys
import tarfile

AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"

tag, program = sys.argv[1:]
name = os.path.basename(program)

buffer = io.BytesIO()
with tarfile.open(fileobj=buffer, mode="w", dereference=True) as files:
    files.add(program, f"opt/dohle/{name}")
    # A node cannot set up its S3 client without this file, even for an endpoint that uses http://.
    files.add(AUTHORITIES, AUTHORITIES.lstrip("/"))
    libraries = subprocess.run(["ldd", program], capture_output=True, text=True).stdout  # empty for a static program
    # The loader needs its cache to find libraries that a compiler has installed outside the default directories.
    for library in {"/etc/ld.so.cache", *re.findall(r"/\S+", libraries)}:
        files.add(library, library.lstrip("/"))
layer = buffer.getvalue()

config = {
    "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
    "os": "linux",
    "config": {"Cmd": [name], "User": "65532:65532", "Env": ["PATH=/opt/dohle"], "WorkingDir": "/var/lib/dohle"},
    "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]},
}
manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
entries = {
    "layer.tar": layer,
    "config.json": json.dumps(config).encode(),
    "manifest.json": json.dumps(manifest).encode(),
}

with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as image:
    for path, contents in entries.items():
        entry = tarfile.TarInfo(path)
        entry.size = len(contents)
        image.addfile(entry, io.BytesIO(contents))
