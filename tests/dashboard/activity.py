"""The stories of the activity sheet, which needs a token, and of a dashboard behind a reverse proxy."""

import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from urllib.parse import urlsplit

# A request outside the prefix fails, and the browser's console then fails the story.
HAPROXY = """
defaults
  mode http
  timeout connect 10s
  timeout client 60s
  timeout server 60s
listen dashboard
  bind fd@{listener}
  http-request deny unless {{ path_beg /shop/ }}
  http-request replace-path /shop(/.*) \\1
  server agent {agent}
"""
MARKUP = "<b id=bold>"


@contextmanager
def running(command: list[str], **options: Any) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options) as process:
        try:
            yield
        finally:
            process.kill()


@contextmanager
def below_a_prefix(url: str) -> Iterator[str]:
    # The address is not 127.0.0.1, so that the session of the earlier stories does not apply.
    with socket.create_server(("127.0.0.2", 0)) as listener, tempfile.NamedTemporaryFile("w") as config:
        config.write(HAPROXY.format(listener=listener.fileno(), agent=urlsplit(url).netloc))
        config.flush()
        with running(["/usr/sbin/haproxy", "-db", "-f", config.name], pass_fds=[listener.fileno()]):
            yield f"http://127.0.0.2:{listener.getsockname()[1]}/shop/"


def log_in(page: Any, token: str) -> None:
    page.until("the question for the token", lambda: page.text("#sheet-title") == "Enter a token")
    page.run("document.querySelector('#token').value = ''")
    page.type("#token", token)
    page.click("#sheet .first")


def refuses_a_read_token(page: Any, cluster: Any) -> None:
    options = ["--api", ",".join(cluster.document["api"]), "--token-file", cluster.document["token_file"]]
    token = subprocess.check_output([cluster.binary, "token", "create", "viewer", "--role", "read", *options], text=True)
    # The page's own agent may learn of the token a moment later.
    cluster.settle()
    log_in(page, token.strip())
    page.until("a refusal", lambda: "has the role read" in page.text("#sheet .refusal"))


def shows_the_root_blocker_below_a_path_prefix(page: Any, cluster: Any) -> None:
    psql = ["psql", "--no-psqlrc", cluster.document["write_url"], "--command"]
    cluster.settle()
    subprocess.run([*psql, "CREATE TABLE orders ()"], check=True, stdout=subprocess.DEVNULL)
    with ExitStack() as stack:
        page.open(stack.enter_context(below_a_prefix(cluster.document["dashboard"])))
        page.until("the status", lambda: page.text("#write").startswith("Writable"))
        page.click("#activity")
        log_in(page, cluster.token)
        stack.enter_context(running([*psql, f"BEGIN; LOCK orders; SELECT '{MARKUP}', pg_sleep(600)"]))
        page.until("the statement, as text", lambda: MARKUP in page.text(".activity"))
        stack.enter_context(running([*psql, "TABLE orders"]))
        words = page.until("the blocker", lambda: page.text(".activity .blocker"))
        assert "blocks 1 session" in words, words
        assert MARKUP in page.text(".activity tbody tr") and not page.text("#bold")
        assert "blocked by" in page.text(".activity tr.held") and "TABLE orders" in page.text(".activity tr.held")
        page.size(375, 812)
        page.until("a sheet of 375 px", lambda: page.run("return document.querySelector('#sheet').scrollWidth") <= 375)
        page.size(1440, 900)
        subprocess.run([*psql, words.partition("run there: ")[2]], check=True, stdout=subprocess.DEVNULL)
        page.until("the end of both", lambda: "orders" not in page.text(".activity"))
        page.open("about:blank")
