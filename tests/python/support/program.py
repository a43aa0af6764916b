"""Runs a client or a server next to a test."""

import contextlib
import os
import signal
import subprocess

from .environment import ENVIRONMENT
from .waiting import DEADLINE_S, eventually


class Program:
    """A command and its child processes, which are stopped at the end of a `with` block.

    Their output goes to PATH.out, and their errors go to PATH.log. Further options are those of `subprocess.Popen`.
    """

    def __init__(self, command, path, stop_signal=signal.SIGKILL, env=ENVIRONMENT, **options):
        self.name = path.name
        self.output = path.with_name(f"{self.name}.out")
        self.log = path.with_name(f"{self.name}.log")
        self._stop_signal = stop_signal
        self._is_stopped = False

        with open(self.output, "w") as output, open(self.log, "w") as log:
            self.process = subprocess.Popen(command, env=env, stdout=output, stderr=log, start_new_session=True, **options)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.stop()

    def lines(self):
        # The last line may be incomplete.
        return self.output.read_text().split("\n")[:-1]

    def numbers(self, word):
        """Returns the numbers in lines such as "confirmed 7" that begin with `word`."""
        return [int(line.split()[1]) for line in self.lines() if line.startswith(f"{word} ")]

    def wait_for_line(self, text, deadline_s=DEADLINE_S):
        def check():
            lines = self.lines()
            assert any(text in line for line in lines), f"{self.name} has not printed {text!r}; its last lines are {lines[-5:]}"

        eventually(check, deadline_s)

    def wait(self, deadline_s=DEADLINE_S):
        """Returns the exit status. Raises TimeoutExpired if the program still runs after the deadline."""
        return self.process.wait(deadline_s)

    def stop(self):
        if self._is_stopped:
            return
        self._is_stopped = True

        # macOS reports a group whose processes have exited with PermissionError.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, self._stop_signal)
        self.wait()
