"""A relay in front of the proxy that records errors, because applications hide those that they retry."""

import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable


class Relay(socketserver.ThreadingTCPServer):
    """Forwards connections without TLS unchanged, and reports the SQLSTATE and message of each error."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, proxy_port: int, report: Callable[[str, str], None]) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.proxy_port = proxy_port
        self.report = report
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Connection(socketserver.BaseRequestHandler):
    server: Relay

    def handle(self) -> None:
        with socket.create_connection(("127.0.0.1", self.server.proxy_port)) as proxy:
            for side in (proxy, self.request):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self.forward_requests, args=(proxy,), daemon=True).start()
            with contextlib.suppress(ConnectionError):
                self.forward_replies(proxy)

    def forward_requests(self, proxy: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := self.request.recv(65536):
                proxy.sendall(data)
        with contextlib.suppress(OSError):
            proxy.shutdown(socket.SHUT_WR)

    def forward_replies(self, proxy: socket.socket) -> None:
        pending = bytearray()
        while data := proxy.recv(65536):
            pending += data
            while len(pending) >= 5:
                size = 1 + int.from_bytes(pending[1:5], "big")
                if len(pending) < size:
                    break
                if pending.startswith(b"E"):
                    fields = {field[:1]: field[1:] for field in pending[5:size].decode().split("\0")}
                    self.server.report(fields["C"], fields["M"])
                del pending[:size]
            self.request.sendall(data)
