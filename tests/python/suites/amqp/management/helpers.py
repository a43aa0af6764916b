"""Assertions and shortcuts that the management tests share."""

import re
from pathlib import Path
from urllib.parse import urlencode

import pika
import pytest

FILES = Path(__file__).with_name("definitions")


def raises_channel_error(code):
    return pytest.raises(pika.exceptions.ChannelClosedByBroker, check=lambda error: error.reply_code == code)


def assert_cannot_connect(user, virtual_host, code):
    with pytest.raises(pika.exceptions.AMQPConnectionError, match=rf"\({code}\)"):
        user.connect(virtual_host)


def assert_command_fails(result, pattern):
    assert result.returncode != 0, result.stdout
    assert re.search(pattern, result.stderr), result.stderr


def read_file(name):
    return (FILES / name).read_text(encoding="utf-8")


def open_page(user, path):
    """Signs in to the dashboard, and loads one page."""
    return user.fetch("GET", path, headers=sign_in(user))


def token_in(page):
    return re.search(r'name="token" value="([^"]+)"', page)[1]


def sign_in(user):
    """Returns the headers with which a browser sends further requests."""
    token = token_in(user.fetch("GET", "/sign-in").text)
    form = urlencode({"user": user.name, "password": user.password, "token": token})
    origin = f"https://{user.node.addresses['management']}"

    signed_in = user.fetch("POST", "/sign-in", form, {"Origin": origin})
    cookie = signed_in.headers["Set-Cookie"].split(";")[0]
    return {"Cookie": cookie, "Origin": origin}
