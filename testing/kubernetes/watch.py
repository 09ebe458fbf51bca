"""Watches of the apiserver."""

import contextlib
import http.client
import json
import socket
import threading
from urllib.parse import urlencode

from checks import Failure, expect_equal, wait_for
from manifests import name_of, version_of

DURATION_MAX_S = 600


class Watch:
    """A watch whose events a thread collects while the `with` block runs."""

    def __init__(self, apiserver, path, **query):
        self.apiserver, self.path, self.query = apiserver, path, query
        self.events = []

    def __enter__(self):
        self.open(self.query)
        return self

    def __exit__(self, *_):
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)

    def open(self, query):
        connection = self.apiserver.connect(timeout_s=60)
        connection.request("GET", f"{self.path}?watch=true&{urlencode(query)}", headers=self.apiserver.headers)
        self.socket = connection.sock
        response = connection.getresponse()
        if response.status != 200:
            raise Failure(f"the watch of {self.path} returned {response.status}: {response.read(1000)}")
        self.socket.settimeout(DURATION_MAX_S)
        self.reader = threading.Thread(target=self.read, args=[response], daemon=True)
        self.reader.start()

    def read(self, response):
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            for line in response:
                self.events.append(json.loads(line))

    def resume(self):
        """Continues after the last event if the watch has ended with any error but 410, as an informer does."""
        if self.reader.is_alive():
            return
        if self.events and self.events[-1]["type"] == "ERROR":
            if self.events[-1]["object"]["code"] == 410:
                raise Failure(f"the watch cannot continue: {self.events[-1]['object']['message']}")
            self.events.pop()
        self.open({"resourceVersion": version_of(self.events[-1]["object"])} if self.events else self.query)

    def first(self, count):
        """Waits for `count` events, and returns them."""
        wait_for(f"{count} events of {self.path}", lambda: len(self.events) >= count or not self.reader.is_alive())
        events = self.events[:count]
        if len(events) < count:
            raise Failure(f"the watch of {self.path} ended after {len(events)} of {count} events: {events[-1:]}")
        return events

    def changes(self, count):
        """Waits for `count` events, and returns the type, the name and the version of each."""
        events = self.first(count)
        expect_equal([event for event in events if event["type"] == "ERROR"], [], f"the errors of {self.path}")
        return [change(event["type"], event["object"]) for event in events]


def change(kind, item):
    return kind, name_of(item), version_of(item)


def additions(items):
    """Returns the changes that a watch reports for the creation of these objects."""
    return [change("ADDED", item) for item in sorted(items, key=version_of)]
