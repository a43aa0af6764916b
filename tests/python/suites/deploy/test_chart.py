"""External access, the generated password, and the examples in the chart's README."""

import base64
import re

import helm_python
import pytest
import yaml

from . import consistency, render
from .binary import effective_config
from .manifests import VERSIONS, rendered, schema_problem

README = (render.CHART / "README.md").read_text()
OUTSIDE = README[README.index("### From outside Kubernetes") : README.index("## Operate")]
EXAMPLES = [yaml.safe_load(text) for text in re.findall(r"```yaml\n(.*?)```", OUTSIDE, re.DOTALL)]


def secure(**values):
    return consistency.Objects(rendered("overlays/tls", **values).values())


def ports_of(service):
    return {port["name"]: port.get("nodePort", port["port"]) for port in service["spec"]["ports"]}


def notes(values):
    with helm_python.Chart.load(str(render.CHART)) as chart:
        texts = chart.render(values, name="quorate", namespace="shop")
    return next(text for name, text in texts.items() if name.endswith("NOTES.txt"))


def test_examples_advertise_addresses_that_are_exposed_and_certified():
    advertised = []
    for example in EXAMPLES:
        o = secure(**example)
        assert consistency.problems(o.all) == []
        assert [schema_problem(item, VERSIONS[-1]) for item in o.all] == [None] * len(o.all)
        [_, rule] = o.named("NetworkPolicy", "quorate-clients")["spec"]["ingress"]
        assert {"ipBlock": {"cidr": "0.0.0.0/0"}} in rule["from"]

        config = o.named("ConfigMap", "quorate")["data"]["quorate.toml"]
        address = effective_config(o.environment(2), config)[2]["advertise"]["client"]
        host, _, port = address.rpartition(":")
        service = o.named("Service", "quorate-2") or o.named("Service", "quorate-external")
        assert ports_of(service)["client"] == int(port)
        assert consistency.covers(o.named("Certificate", "quorate-client")["spec"], host), host
        advertised.append((service["spec"]["type"], ports_of(service)["amqps"], address))
    expected = [
        ("LoadBalancer", 5671, "quorate.example.com:7411"),
        ("LoadBalancer", 5671, "quorate-2.example.com:7411"),
        ("NodePort", 30672, "192.0.2.10:30742"),
    ]
    assert advertised == expected


def test_nothing_is_exposed_by_default():
    o = secure()
    assert {s["spec"].get("type", "ClusterIP") for s in o.of("Service")} == {"ClusterIP"}
    assert "ipBlock" not in str(o.of("NetworkPolicy"))


def test_plain_text_and_the_api_stay_inside_unless_they_are_listed():
    values = {"service": {"type": "LoadBalancer"}, "amqp": {"allowPlaintext": True}, "mqtt": {"allowPlaintext": True}}
    o = secure(**values)
    assert list(ports_of(o.named("Service", "quorate"))) == ["amqps", "amqp", "mqtts", "mqtt", "management", "client"]
    assert list(ports_of(o.named("Service", "quorate-external"))) == ["amqps", "mqtts", "client"]
    [_, outside] = o.named("NetworkPolicy", "quorate-clients")["spec"]["ingress"]
    assert [port["port"] for port in outside["ports"]] == ["amqps", "mqtts", "client"]
    assert o.config()["amqp"] == {"allow_plaintext": True}, "the API must keep TLS"
    assert o.config()["mqtt"] == {"allow_plaintext": True}

    listed = secure(**values, externalPorts=["management"])
    assert ports_of(listed.named("Service", "quorate-external")) == {"management": 15672}


def test_external_port_must_be_served():
    with pytest.raises(Exception, match="externalPorts lists amqp,"):
        secure(service={"type": "NodePort"}, externalPorts=["amqp"])


def test_pod_services_need_an_address_for_each_pod():
    with pytest.raises(Exception, match="needs an advertisedAddress"):
        secure(podServices={"enabled": True}, advertisedAddress="example.com:7411")


def test_dashboard_listens_on_loopback_by_default():
    o = secure()
    config = o.named("ConfigMap", "quorate")["data"]["quorate.toml"]
    listen = effective_config(o.environment(0), config)[2]["listen"]
    assert listen["dashboard"] == "127.0.0.1:7441"
    assert "dashboard" not in o.ports


def test_management_port_is_off_by_default():
    assert "management" not in consistency.Objects(rendered("base").values()).ports


def test_exposed_management_port_is_in_the_service_for_clients():
    o = secure(management={"expose": True})
    assert consistency.problems(o.all) == []
    assert 15672 in [port["port"] for port in o.named("Service", "quorate")["spec"]["ports"]]


def test_insecure_cluster_can_expose_the_management_port():
    o = consistency.Objects(rendered("overlays/dev", management={"expose": True}).values())
    assert ports_of(o.named("Service", "quorate"))["management"] == 15672


def test_notes_name_the_urls_and_warn_about_plain_text():
    values = render.variants()["overlays/tls"].merged()
    assert "amqps://USER:PASSWORD@quorate.shop.svc:5671" in notes(values)
    assert "mqtts://USER:PASSWORD@quorate.shop.svc:8883" in notes(values)
    assert "https://quorate.shop.svc:15672/api" in notes(values)
    assert "WARNING" not in notes(values)

    plain = notes(render.merge(values, {"management": {"allowPlaintext": True}}))
    assert "http://quorate.shop.svc:15672/api" in plain
    assert "WARNING" in plain


def test_definitions_file_is_on_the_volume_of_its_secret():
    o = secure(definitions={"secret": "quorate-definitions"})
    assert consistency.problems(o.all) == []
    assert o.config()["definitions_file"] == "/etc/quorate-definitions/definitions.json"


def test_links_get_their_hosts_and_secrets_and_need_an_egress_rule():
    links = {"allow": ["rabbitmq:5672"], "secrets": {"shop": "shop-links"}}
    with pytest.raises(Exception, match="networkPolicy.egress"):
        secure(links=links)

    o = secure(links=links, networkPolicy={"egress": [{"ports": [{"port": 5672}]}]})
    assert consistency.problems(o.all) == []
    assert o.config()["links"] == {"allow": ["rabbitmq:5672"], "secrets_dir": "/etc/quorate-links"}


def test_authentication_without_tls_is_refused():
    with pytest.raises(Exception, match="auth.enabled needs tls.enabled"):
        rendered("base", insecure=True, auth={"enabled": True})


def test_password_is_generated_by_default_and_outlives_the_release():
    def secret():
        values = yaml.safe_load((render.CHART / "values-tls.yaml").read_text())
        return consistency.Objects(render.helm(values).values()).named("Secret", "quorate-admin")

    first, second = secret(), secret()
    assert len(base64.b64decode(first["data"]["password"])) == 32
    assert first["data"] != second["data"]
    assert "pre-install" in first["metadata"]["annotations"]["helm.sh/hook"]


def test_kustomize_contains_no_password():
    assert [name for name, text in render.files().items() if "kind: Secret" in text] == []


def test_readme_lists_every_name_of_the_certificates():
    o = secure()
    for name in ["quorate-peer", "quorate-client"]:
        spec = o.named("Certificate", name)["spec"]
        for kind, hosts in [("DNS", spec["dnsNames"]), ("IP", spec.get("ipAddresses", []))]:
            for host in hosts:
                assert re.search(rf"\n\|.*`{re.escape(host)}`", README), "missing from the table"
                assert re.search(rf"{kind}:{re.escape(host)}[,'\"]", README), "missing from the commands"
