"""A stand-in for S3 on the loopback interface that delays and counts its requests. It checks no signature."""

import bisect
import ssl
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.etree import ElementTree

PAGE_KEYS = 1000


class Store(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects: dict[str, bytes] = {}
        self.keys: list[str] = []
        self.parts: dict[str, dict[int, bytes]] = {}
        self.delay, self.requests, self.lock, self.certificate = 0.0, 0, threading.Lock(), folder / "s3.crt"
        subprocess.run(["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", "-subj", "/CN=localhost", "-keyout",
                        folder / "s3.key", "-out", self.certificate], check=True, capture_output=True)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(self.certificate, folder / "s3.key")
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request: object, client_address: object) -> None:
        """pgBackRest exits without closing its connections."""

    def put(self, key: str, data: bytes) -> None:
        if key not in self.objects:
            bisect.insort(self.keys, key)
        self.objects[key] = data

    def page(self, query: dict[str, str]) -> str:
        prefix = query.get("prefix", "")
        at = bisect.bisect_left(self.keys, query.get("continuation-token", prefix))
        entries: list[str] = []
        while at < len(self.keys) and (key := self.keys[at]).startswith(prefix):
            if len(entries) == PAGE_KEYS:
                return f"<IsTruncated>true</IsTruncated><NextContinuationToken>{key}</NextContinuationToken>{''.join(entries)}"
            if "delimiter" in query and (slash := key.find("/", len(prefix))) >= 0:
                entries.append(f"<CommonPrefixes><Prefix>{key[:slash]}/</Prefix></CommonPrefixes>")
                at = bisect.bisect_left(self.keys, f"{key[:slash]}0")
            else:
                entries.append(f"<Contents><Key>{key}</Key><Size>{len(self.objects[key])}</Size>"
                               "<LastModified>2000-01-01T00:00:00Z</LastModified></Contents>")
                at += 1
        return f"<IsTruncated>false</IsTruncated>{''.join(entries)}"

    def execute(self, method: str, key: str, query: dict[str, str], body: bytes) -> bytes | None:
        self.requests += 1
        if method in ("GET", "HEAD"):
            return f"<Result>{self.page(query)}</Result>".encode() if "list-type" in query else self.objects.get(key)
        if "partNumber" in query:
            self.parts.setdefault(key, {})[int(query["partNumber"])] = body
        elif "uploadId" in query:
            self.put(key, b"".join(data for _, data in sorted(self.parts.pop(key).items())))
        elif method == "PUT":
            self.put(key, body)
        elif "uploads" not in query:
            for name in [node.text or "" for node in ElementTree.fromstring(body).iter("Key")] if body else [key]:
                if self.objects.pop(name, None) is not None:
                    self.keys.remove(name)
        return b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"


class Handler(BaseHTTPRequestHandler):
    server: Store
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        body, target = self.rfile.read(int(self.headers["content-length"] or 0)), urlsplit(self.path)
        time.sleep(self.server.delay)
        with self.server.lock:
            key, query = unquote(target.path[1:].partition("/")[2]), dict(parse_qsl(target.query, keep_blank_values=True))
            found = self.server.execute(self.command, key, query, body)
        first, last = (self.headers["range"] or "0-").removeprefix("bytes=").split("-")
        data = memoryview(found or b"")[int(first):int(last) + 1 if last else None]
        self.wfile.write(f"HTTP/1.1 {'404 Not Found' if found is None else '200 OK'}\r\ncontent-length: {len(data)}\r\n"
                         f"etag: 1\r\nlast-modified: {self.date_time_string()}\r\n\r\n".encode())
        if self.command != "HEAD":
            self.wfile.write(data)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET
