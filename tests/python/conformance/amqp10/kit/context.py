"""The object that each case receives as `t`. It adds AMQP 1.0 to the shortcuts for 0-9-1."""

import contextlib
import functools

from conformance.amqp.kit import context
from conformance.amqp.kit.client import Closed

from .client import Connection, address
from .codec import show


class Context(context.Context):
    """Senders connect to the first node, and receivers to the second."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._sockets = contextlib.ExitStack()

    def dial(self, url=None):
        """Returns a new 1.0 connection on which nothing has been sent."""
        return self._sockets.enter_context(Connection(url or self.url))

    def session(self, url=None, **fields):
        """Begins a session on a new connection."""
        return self.dial(url).open().session(**fields)

    def sender(self, path, **fields):
        return self.session().sender(path, **fields)

    def receiver(self, queue, **fields):
        return self.session(self.url2).receiver(address("queues", queue), **fields)

    def send(self, queue, text=None, **sections):
        """Sends a message to a queue. Returns the outcome or the error."""
        return self.result(self.sender(address("queues", queue)).send, text, **sections)

    @functools.cached_property
    def management(self):
        return self.session().management

    def manage(self, method, path, body=None):
        """Sends a management request. Returns the status and the body, but of an error's text only its type."""
        response = self.management.request(method, path, body)
        return [response.properties.subject, "(text)" if type(response.value) is str else show(response.value)]

    def reserve(self, kind, label):
        """Returns the address of a "queue" or an "exchange" that the case declares itself, and deletes it afterwards."""
        self.ch.connection.declared.append((kind, self.name(label)))
        return address(f"{kind}s", self.name(label))

    @staticmethod
    def result(function, *args, **kwargs):
        """Returns the result of the function, or the error with which the server interrupted it."""
        try:
            return function(*args, **kwargs)
        except Closed as error:
            return str(error)

    def clean_up(self):
        self._sockets.close()
        super().clean_up()
