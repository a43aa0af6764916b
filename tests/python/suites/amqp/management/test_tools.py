"""Replays the requests of KEDA's scaler and of NServiceBus's transport."""

import pytest

from suites.amqp.clients import length, publish_numbers
from support.user import EVERYTHING, User
from support.waiting import eventually


@pytest.fixture(scope="module", autouse=True)
def create_objects(admin):
    admin.put("vhosts/tools")
    admin.put("users/tool", {"password": "word", "tags": "policymaker"})
    admin.put("permissions/tools/tool", EVERYTHING)


@pytest.fixture
def tool(cluster):
    return User(cluster, "tool", "word")


@pytest.fixture
def amqp(open_channel, tool):
    return open_channel(tool, "tools")


def test_keda_reads_queue_lengths(tool, amqp):
    for name in ("jobs-1", "jobs-2", "other"):
        amqp.queue_declare(name, durable=True)
        publish_numbers(amqp, "", name, 3)
    amqp.basic_get("jobs-1")

    queue = tool.get("queues/tools/jobs-1")
    assert [queue["messages"], queue["messages_ready"], queue["messages_unacknowledged"]] == [3, 2, 1]
    assert length(amqp, "jobs-1") == 2

    page = tool.get("queues/tools?page=1&use_regex=true&pagination=false&name=%5Ejobs-.%2A&page_size=100")
    assert page["page_count"] == 1
    assert {item["name"]: item["messages"] for item in page["items"]} == {"jobs-1": 3, "jobs-2": 3}


def test_keda_reads_rates(tool, amqp):
    def check_rates():
        amqp.basic_publish("", "busy", "job")
        amqp.basic_get("busy", auto_ack=True)

        stats = tool.get("queues/tools/busy")["message_stats"]
        assert stats["publish_details"]["rate"] > 0 and stats["deliver_get_details"]["rate"] > 0, (
            f"a rate is not positive: {stats}"
        )

    amqp.queue_declare("busy", durable=True)
    eventually(check_rates)


def test_nservicebus_accepts_the_broker(tool):
    overview = tool.get("overview")
    assert [int(number) for number in overview["rabbitmq_version"].split(".")] >= [3, 10]
    assert overview["disable_stats"] is False

    flags = {flag["name"]: flag["state"] for flag in tool.get("feature-flags")}
    assert flags["stream_queue"] == "enabled"


def test_nservicebus_lifts_the_delivery_limit(tool, amqp):
    amqp.queue_declare("Sales", durable=True, arguments={"x-queue-type": "quorum"})
    queue = tool.get("queues/tools/Sales")

    expected = {"name": "Sales", "type": "quorum", "arguments": {"x-queue-type": "quorum"}, "effective_policy_definition": {}}
    assert {field: queue[field] for field in expected} == expected
    assert queue["policy"] is None
    assert queue["delivery_limit"] == 20

    policy = {"pattern": "^Sales$", "apply-to": "quorum_queues", "priority": 0, "definition": {"delivery-limit": -1}}
    tool.put("policies/tools/nsb.Sales.delivery-limit", policy)
    queue = tool.get("queues/tools/Sales")

    assert queue["policy"] == "nsb.Sales.delivery-limit"
    assert queue["effective_policy_definition"] == {"delivery-limit": -1}
    assert "delivery_limit" not in queue


def test_nservicebus_reads_bindings(tool, amqp):
    amqp.queue_declare("Billing", durable=True)
    amqp.exchange_declare("Billing", "fanout", durable=True)
    amqp.queue_bind("Billing", "Billing", "")
    amqp.exchange_bind("Billing", "amq.topic", "#.Billing")

    assert [binding["source"] for binding in tool.get("queues/tools/Billing/bindings")] == ["", "Billing"]

    [binding] = tool.get("exchanges/tools/Billing/bindings/destination")
    assert [binding["source"], binding["routing_key"], binding["destination_type"]] == ["amq.topic", "#.Billing", "exchange"]


def test_missing_features_are_refused(admin):
    requests = {
        "global-parameters/name": {"value": 1},
        "user-limits/tool/max-connections": {"value": 1},
        "policies/tools/mirror": {"pattern": "", "definition": {"ha-mode": "all"}},
    }
    for path, body in requests.items():
        assert admin.request("PUT", path, body).status == 400, path
