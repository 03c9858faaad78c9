"""The CLI of a user outside the cluster, with the context in $HOME, and a load made with it."""

import itertools
import re
import shlex
import threading

from . import binary, expect, log, shell, until

WAIT_S = 300


def laptop(arguments, prints="", seconds=0):
    return expect(prints, f"{shlex.quote(binary())} {arguments}", seconds)


def all_pages(arguments):
    """The output of a command, continued for as long as it names a next page."""
    pages = [laptop(arguments)]
    while more := re.search(r"more keys are available: use (--after \S+)", pages[-1]):
        pages.append(laptop(f"{arguments} {more[1]}"))
    return "\n".join(pages)


class Writer(threading.Thread):
    """Repeats the command `write` with new values, and keeps those that were acknowledged.

    The command `read` must print all of them. `program` is another CLI to write with.
    """

    def __init__(self, write, read, program=None):
        super().__init__(daemon=True)
        self.write, self.read, self.program = write, read, shlex.quote(program or binary())
        self.acknowledged, self.errors, self.stopping = [], [], threading.Event()
        self.start()

    def run(self):
        for number in itertools.count():
            if self.stopping.wait(0.2):
                return
            code, output = shell(f"{self.program} {self.write.format(f'value{number}')}")
            if code == 0:
                self.acknowledged.append(f"value{number}")
            else:
                self.errors.append(output)

    def await_progress(self):
        before = len(self.acknowledged)
        until(f"`{self.write}` succeeds", lambda: len(self.acknowledged) >= before + 20, WAIT_S)

    def problems(self):
        self.stopping.set()
        self.join()
        lost = set(self.acknowledged) - set(re.findall(r"value\d+", all_pages(self.read)))
        log(f"`{self.write}`: {len(self.acknowledged)} acknowledged, {len(self.errors)} failed, {len(lost)} lost")
        return [f"`{self.read}` lacks {sorted(lost)}"] if lost else []
