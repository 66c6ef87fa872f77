"""A socket in front of an agent's, which times each request that passes."""

import contextlib
import re
import select
import socket
import socketserver
import threading
import time
from dataclasses import dataclass
from pathlib import Path

REQUEST_LINE = re.compile(rb"(GET|POST|PUT|DELETE) (/[^ ?]*)\S* HTTP/1\.1\r\n")
BUFFER_BYTES = 1 << 20


@dataclass
class Call:
    method: str
    path: str
    began: float
    # Until the last byte of the answer, or the first of a stream that the client ends.
    seconds: float | None = None


class Handler(socketserver.BaseRequestHandler):
    server: "Relay"

    def handle(self) -> None:
        client, call, is_stream = self.request, None, False
        with socket.socket(socket.AF_UNIX) as agent, contextlib.suppress(OSError):
            agent.connect(str(self.server.agent))
            others = {client: agent, agent: client}
            while agent in others:
                for source in select.select(list(others), [], [])[0]:
                    data = source.recv(BUFFER_BYTES)
                    if not data:
                        others.pop(source).shutdown(socket.SHUT_WR)
                        continue
                    if source is client and not is_stream and (line := REQUEST_LINE.match(data)):
                        call = Call(line[1].decode(), line[2].decode(), time.monotonic())
                        self.server.calls.append(call)
                    elif source is agent and call and not is_stream:
                        call.seconds = time.monotonic() - call.began
                        is_stream = data.startswith(b"HTTP/1.1 101") or call.path.endswith(("/events", "/follow"))
                    others[source].sendall(data)


class Relay(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, agent: Path) -> None:
        # Commands look for the agent's other files beside its socket.
        self.path = agent.with_name("relay.sock")
        super().__init__(str(self.path), Handler)
        self.agent = agent
        self.calls: list[Call] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def take_calls(self) -> list[Call]:
        calls, self.calls = self.calls, []
        return calls
