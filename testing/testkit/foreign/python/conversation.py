"""The messages between a script and the test that starts it.

The test passes the areas to exercise as arguments, the members' endpoints in ENDPOINTS, and a directory
for files in SCRATCH. With TLS, CERTIFICATES is a directory of `etcdctl cert issue`. The script prints these lines:

- `ok <area>` after each area;
- `do kill` to have the leader killed, and `do restart` to have the killed member started again. The test
  answers each with the line `done`;
- `snapshot <file>` after it has saved a snapshot, which the test restores with etcd's etcdutl.

After any other error the script ends with a traceback and an exit status other than 0.
"""

import os
import sys
import time

# The limit for every wait in seconds; generous, for a busy machine.
PATIENCE = 60

AREAS = sys.argv[1:]
SCRATCH = os.environ["SCRATCH"]


def endpoints():
    """The (host, port) of each member."""
    urls = os.environ["ENDPOINTS"].split(",")
    parts = [url.split("//", 1)[1].rsplit(":", 1) for url in urls]
    return [(host, int(port)) for host, port in parts]


def certificates():
    """The files in CERTIFICATES, by the names of the arguments of `etcd3` and `etcd3gw`."""
    files = {"ca_cert": "ca.crt", "cert_cert": "tls.crt", "cert_key": "tls.key"}
    return {name: os.path.join(os.environ["CERTIFICATES"], file) for name, file in files.items()}


def say(line):
    print(line, flush=True)


def ask(what):
    """Asks the test to do something to the cluster."""
    say("do " + what)
    answer = sys.stdin.readline().strip()
    assert answer == "done", answer


def expect(found, wanted):
    assert found == wanted, f"found {found!r} instead of {wanted!r}"


class Deadline:
    """Fails a wait that takes too long."""

    def __init__(self, what):
        self.what = what
        self.end = time.monotonic() + PATIENCE

    def check(self, last=None):
        assert time.monotonic() < self.end, f"not in time: {self.what} ({last!r})"


def snapshot_file(name):
    return os.path.join(SCRATCH, name)
