"""What the clients of `faults` have in common: threads, counts, and the violations they found."""

import collections
import threading
import time
import traceback

from harness import log

VIOLATIONS_SHOWN_MAX = 40


class History:
    def __init__(self):
        self.violations = []
        self.counts = collections.Counter()
        self.last_success = {}  # by kind of request
        self.stopping = threading.Event()
        self.threads = []
        self.lock = threading.Lock()

    def check(self, holds, violation):
        if not holds:
            self.violations.append(violation)
            if len(self.violations) <= VIOLATIONS_SHOWN_MAX:
                log(f"VIOLATION: {violation}")

    def violation(self, violation):
        self.check(False, violation)

    def count(self, what):
        with self.lock:
            self.counts[what] += 1

    def succeeded(self, *kinds):
        for kind in kinds:
            self.last_success[kind] = time.monotonic()

    def failing(self, kinds, since):
        """Those of `kinds` that have had no success since that time."""
        return [kind for kind in kinds if self.last_success.get(kind, 0) < since]

    def every(self, seconds):
        """Yields 1, 2, 3 and so on, each after a pause, until the clients must stop."""
        number = 0
        while not self.stopping.wait(seconds):
            number += 1
            yield number

    def start(self, client, *arguments, is_joined=True):
        """Runs a client in a thread. If it crashed silently, its checks would pass."""
        def guarded():
            try:
                client(*arguments)
            except Exception:
                self.violation(f"a client has crashed: {traceback.format_exc()}")

        thread = threading.Thread(target=guarded, name=client.__name__, daemon=True)
        thread.start()
        if is_joined:
            self.threads.append(thread)

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join(90)
            self.check(not thread.is_alive(), f"the client {thread.name} does not end")
