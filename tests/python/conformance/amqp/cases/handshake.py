"""The protocol header, authentication, tuning, heartbeats and closing a connection."""

from conformance.amqp.kit import HEARTBEAT, allow, case, encode_frame, encode_table_entries


@case()
def start_announces_version_and_mechanisms(t):
    """Clients choose a mechanism and a locale from connection.start, and log the server's properties."""
    start = t.socket().start()
    return {"protocol": [start.major, start.minor],
            "has PLAIN": "PLAIN" in start.mechanisms.split(),
            "has AMQPLAIN": "AMQPLAIN" in start.mechanisms.split(),
            "locales": start.locales,
            **{f"type of {key}": start.server_properties[key].tag
               for key in ("product", "version", "platform", "cluster_name")}}


@case()
def start_announces_capabilities(t):
    """Clients refuse to use a feature unless its capability is the boolean true."""
    capabilities = t.socket().start().server_properties["capabilities"]
    return {name: capabilities.get(name) for name in (
        "publisher_confirms", "basic.nack", "consumer_cancel_notify", "exchange_exchange_bindings",
        "connection.blocked", "consumer_priorities", "authentication_failure_close", "per_consumer_qos",
        "direct_reply_to")}


@case()
def tune_offers_default_limits(t):
    """Most clients accept the limits that connection.tune offers."""
    connection = t.socket()
    connection.start()
    return connection.login().fields


@allow("*", "414d515000000901", "Quorate answers with the header of 0-9-1. RabbitMQ 4 answers with that of AMQP 1.0.")
@case()
def unknown_protocol_header_is_answered_and_closed(t):
    """The server answers an unknown header with a protocol header of its own, then closes the socket."""
    seen = {}
    for label, header in {"HTTP": b"GET / HTTP/1.1\r\n\r\n", "AMQP 0-10": b"AMQP\x01\x01\x00\x0a"}.items():
        connection = t.socket()
        connection.write(header)
        seen[label] = connection.read_to_end().hex()
    return seen


@case()
def protocol_header_of_amqp_0_9(t):
    """Some older clients announce 0-9 but speak 0-9-1."""
    connection = t.socket()
    connection.write(b"AMQP\x01\x01\x00\x09")
    start = connection.control.wait("connection.start")
    return {"protocol": [start.major, start.minor], "login": t.outcome(connection.login)}


@case()
def amqplain_login(t):
    """The response of AMQPLAIN is a field table without its leading size."""
    connection = t.socket()
    response = encode_table_entries({"LOGIN": connection.user, "PASSWORD": connection.password})
    return {"login": t.outcome(connection.handshake, mechanism="AMQPLAIN", response=response)}


@case()
def wrong_password_without_capability(t):
    """A client that lacks authentication_failure_close gets no connection.close."""
    return {"login": t.try_connect(response=f"\0{t.name('user')}\0password", capabilities={}),
            "right password": t.try_connect(capabilities={})}


@case()
def empty_client_properties(t):
    """Minimal clients send no properties and no capabilities."""
    return {"login": t.try_connect(properties={})}


@case()
def start_ok_of_seven_kibibytes(t):
    """A JWT makes connection.start-ok larger than 4,096 bytes. Source: cloudamqp/amqp-client.js#134."""
    return {"login": t.try_connect(properties={"padding": "x" * 7000})}


@allow("frame_max 4096", "ok", "RabbitMQ accepted 4,096 before 4.1, and older clients still ask for it.")
@allow("frame_max 4096", "connection.close 530 *", "Quorate sends each error before it closes the socket.")
@allow("frame_max 512", "connection.close 530 *", "Quorate sends each error before it closes the socket.")
@case()
def small_frame_max(t):
    """amqplib asked for 4,096 by default, and could not connect to RabbitMQ 4.1. Source: amqp-node/amqplib#791."""
    return {f"frame_max {size}": t.try_connect(frame_max=size) for size in (8192, 4096, 512)}


@allow("*_max *", "connection.close 530 *", "Quorate sends each error before it closes the socket.")
@case()
def tune_ok_above_the_offer(t):
    """A client may lower the server's limits, but not raise them. Zero means unlimited, which is higher."""
    return {"frame_max 1 GiB": t.try_connect(frame_max=1 << 30), "channel_max 0": t.try_connect(channel_max=0),
            "within the offer": t.try_connect(channel_max=10)}


@allow("result", "connection.close *", "Quorate sends each error before it closes the socket.")
@case()
def silent_client_is_disconnected(t):
    """The server closes a connection after the client has missed its heartbeats."""
    return {"result": t.connect(heartbeat=1).wait_for_close()}


@case()
def heartbeat_zero_disables_heartbeats(t):
    """The value in tune-ok decides. A heartbeat frame from the client is still accepted."""
    connection = t.connect(heartbeat=0)
    connection.write(encode_frame(HEARTBEAT, 0, b""))
    connection.listen(1)
    return {"received": connection.heartbeats_received, "open": t.outcome(connection.channel)}


@case()
def update_secret_with_password_login(t):
    """Clients that refresh credentials call connection.update-secret, whichever way they logged in."""
    connection = t.connect()
    return {"update": connection.control.attempt("connection.update-secret", new_secret=connection.password,
                                                 reason="refresh"),
            "still usable": t.outcome(connection.channel)}
