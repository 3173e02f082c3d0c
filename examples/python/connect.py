"""The connection of the examples."""

import os

import aetcd


def connect() -> aetcd.Client:
    """Returns a client for the first endpoint: aetcd connects to one address."""
    endpoint = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379").split(",")[0]
    host, _, port = endpoint.removeprefix("http://").rpartition(":")
    return aetcd.Client(host, int(port), timeout=10)
