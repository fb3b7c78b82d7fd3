"""A DNS server for the test cluster: `dns.py ADDRESS`.

It resolves the Services of the namespace `default`, and resolves every name under `outside.test` to its own address.
"""

import socket
import struct
import subprocess
import sys
import threading
import time

TYPE_A = 1
FOUND, NO_SUCH_NAME = 0x8180, 0x8183
HEADER_SIZE = 12

machine = sys.argv[1]
services = {}


def watch_services():
    command = "kubectl get services --watch --no-headers -o custom-columns=:metadata.name,:spec.clusterIP".split()
    while True:  # the API server ends a watch after some time
        for line in subprocess.Popen(command, stdout=subprocess.PIPE, text=True).stdout:
            name, address = line.split()
            if address != "None":
                services[f"{name}.default.svc.cluster.local"] = address
        time.sleep(1)


def answer(query):
    # The question is a name, as labels that each start with their length, followed by a type and a class.
    labels = []
    position = HEADER_SIZE
    while length := query[position]:
        labels.append(query[position + 1 : position + 1 + length].decode())
        position += 1 + length
    (record_type,) = struct.unpack_from(">H", query, position + 1)
    question = query[HEADER_SIZE : position + 5]

    name = ".".join(labels)
    address = machine if name.endswith(".outside.test") else services.get(name)
    record = b""
    if address and record_type == TYPE_A:
        # The record points to the name in the question, and is valid for 5 seconds.
        record = struct.pack(">HHHIH", 0xC000 + HEADER_SIZE, TYPE_A, 1, 5, 4) + socket.inet_aton(address)
    header = query[:2] + struct.pack(">5H", FOUND if address else NO_SUCH_NAME, 1, 1 if record else 0, 0, 0)
    return header + question + record


threading.Thread(target=watch_services, daemon=True).start()
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind((machine, 53))
while True:
    query, client = server.recvfrom(512)
    server.sendto(answer(query), client)
