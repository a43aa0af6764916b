"""Sends one message with Qpid Proton, receives it, and prints its body and the outcome. The arguments are a URL and an address."""

import sys

from proton import Message
from proton.utils import BlockingConnection

url, address = sys.argv[1:]
connection = BlockingConnection(url)

# Raises an exception if the message is rejected or released.
connection.create_sender(address).send(Message(durable=True, body={"greeting": "hello"}))
print("accepted")

receiver = connection.create_receiver(address)
print("received", receiver.receive().body["greeting"])
receiver.accept()

connection.close()
