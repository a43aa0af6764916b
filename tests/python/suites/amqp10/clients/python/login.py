"""Logs in with RabbitMQ's Python client, and publishes one message as `admin`. See test_logins.py for the arguments."""

import json
import os
import sys
import time
import urllib.request

import rabbitmq_amqp_python_client as amqp


def fetch_token(token_url):
    with urllib.request.urlopen(token_url, data=b"") as response:
        return json.load(response)


def main(method, url, token_url):
    certificate = amqp.PosixClientCert("admin.crt", "admin.key") if method == "certificate" else None
    token = fetch_token(token_url) if method == "token" else None

    connection = amqp.Connection(
        url,
        ssl_context=amqp.PosixSslConfigurationContext("ca.crt", certificate),
        oauth2_options=token and amqp.OAuth2Options(token["access_token"]),
        recovery_configuration=amqp.RecoveryConfiguration(active_recovery=False),
    )
    connection.dial()

    if token:
        for _ in range(token["expires_in"] + 1):
            connection.refresh_token(fetch_token(token_url)["access_token"])
            time.sleep(1)

    connection.management().declare_queue(amqp.QuorumQueueSpecification("logins"))
    outcome = connection.publisher("/queues/logins").publish(amqp.Message(body=b"hello", user_id=b"admin"))
    if outcome.remote_state == amqp.OutcomeState.ACCEPTED:
        print("accepted", flush=True)
    connection.close()

    # With TLS, Proton can crash while the interpreter frees its objects.
    os._exit(0)


main(*sys.argv[1:])
