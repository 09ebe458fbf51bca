"""JSON over HTTPS on loopback, for the apiserver and for etcd's gateway."""

import http.client
import json
import threading
import time

from checks import Failure

# Servers close idle connections, so an older connection is not used again.
IDLE_MAX_S = 2


class JsonClient:
    """A client of one port. Each thread has its own connection, and no request is retried."""

    def __init__(self, port, context, headers=None):
        self.port, self.context, self.headers = port, context, headers or {}
        self.idle = {}

    def connect(self, timeout_s):
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=self.context, timeout=timeout_s)

    def request(self, method, path, body=None, status=200, timeout_s=70):
        """Returns the decoded body. Raises `Failure` if there is no response with this status."""
        connection, last_use = self.idle.pop(threading.get_ident(), (None, 0))
        if connection is None or connection.timeout != timeout_s or time.monotonic() - last_use > IDLE_MAX_S:
            connection = self.connect(timeout_s)
        media_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        encoded = None if body is None else json.dumps(body).encode()
        try:
            connection.request(method, path, encoded, self.headers | {"Content-Type": media_type})
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise Failure(f"{method} {path} at port {self.port} failed: {error!r}") from None
        self.idle[threading.get_ident()] = connection, time.monotonic()
        if response.status != status:
            text = content[:3000].decode(errors="replace")
            raise Failure(f"{method} {path} returned {response.status} instead of {status}: {text}")
        return json.loads(content) if content.startswith(b"{") else content.decode()
