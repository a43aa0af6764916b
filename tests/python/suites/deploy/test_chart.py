"""External access, the generated password, and the examples in the chart's README."""

import base64
import re
import unittest

import consistency
import helm_python
import render
import yaml
from test_manifests import VERSIONS, rendered, schema_problem
from test_settings import effective_config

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


class ExternalClients(unittest.TestCase):
    def test_examples_advertise_addresses_that_are_exposed_and_certified(self):
        advertised = []
        for example in EXAMPLES:
            o = secure(**example)
            self.assertEqual(consistency.problems(o.all), [])
            self.assertEqual([schema_problem(item, VERSIONS[-1]) for item in o.all], [None] * len(o.all))
            [_, rule] = o.named("NetworkPolicy", "quorate-clients")["spec"]["ingress"]
            self.assertIn({"ipBlock": {"cidr": "0.0.0.0/0"}}, rule["from"])

            config = o.named("ConfigMap", "quorate")["data"]["quorate.toml"]
            address = effective_config(o.environment(2), config)[2]["advertise"]["client"]
            host, _, port = address.rpartition(":")
            service = o.named("Service", "quorate-2") or o.named("Service", "quorate-external")
            self.assertEqual(ports_of(service)["client"], int(port))
            self.assertTrue(consistency.covers(o.named("Certificate", "quorate-client")["spec"], host), host)
            advertised.append((service["spec"]["type"], ports_of(service)["amqps"], address))
        expected = [
            ("LoadBalancer", 5671, "quorate.example.com:7411"),
            ("LoadBalancer", 5671, "quorate-2.example.com:7411"),
            ("NodePort", 30672, "192.0.2.10:30742"),
        ]
        self.assertEqual(advertised, expected)

    def test_nothing_is_exposed_by_default(self):
        o = secure()
        self.assertEqual({s["spec"].get("type", "ClusterIP") for s in o.of("Service")}, {"ClusterIP"})
        self.assertNotIn("ipBlock", str(o.of("NetworkPolicy")))

    def test_plain_text_and_the_api_stay_inside_unless_they_are_listed(self):
        values = {"service": {"type": "LoadBalancer"}, "amqp": {"allowPlaintext": True}, "mqtt": {"allowPlaintext": True}}
        o = secure(**values)
        self.assertEqual(list(ports_of(o.named("Service", "quorate"))), ["amqps", "amqp", "mqtts", "mqtt", "management", "client"])
        self.assertEqual(list(ports_of(o.named("Service", "quorate-external"))), ["amqps", "mqtts", "client"])
        [_, outside] = o.named("NetworkPolicy", "quorate-clients")["spec"]["ingress"]
        self.assertEqual([port["port"] for port in outside["ports"]], ["amqps", "mqtts", "client"])
        self.assertEqual(o.config()["amqp"], {"allow_plaintext": True}, "the API must keep TLS")
        self.assertEqual(o.config()["mqtt"], {"allow_plaintext": True})

        listed = secure(**values, externalPorts=["management"])
        self.assertEqual(ports_of(listed.named("Service", "quorate-external")), {"management": 15672})

    def test_external_port_must_be_served(self):
        with self.assertRaisesRegex(Exception, "externalPorts lists amqp,"):
            secure(service={"type": "NodePort"}, externalPorts=["amqp"])

    def test_pod_services_need_an_address_for_each_pod(self):
        with self.assertRaisesRegex(Exception, "needs an advertisedAddress"):
            secure(podServices={"enabled": True}, advertisedAddress="example.com:7411")


class Dashboard(unittest.TestCase):
    def test_dashboard_listens_on_loopback_by_default(self):
        o = secure()
        config = o.named("ConfigMap", "quorate")["data"]["quorate.toml"]
        listen = effective_config(o.environment(0), config)[2]["listen"]
        self.assertEqual(listen["dashboard"], "127.0.0.1:7441")
        self.assertNotIn("dashboard", o.ports)

    def test_exposed_dashboard_has_a_port_on_each_pod(self):
        o = secure(
            dashboard={"expose": True, "advertisedUrl": "https://{pod}.example.com"},
            podServices={"enabled": True},
            advertisedAddress="{pod}.example.com:7411",
        )
        self.assertEqual(consistency.problems(o.all), [])
        self.assertEqual([schema_problem(item, VERSIONS[-1]) for item in o.all], [None] * len(o.all))
        services = [s["metadata"]["name"] for s in o.of("Service") if 7441 in [p["port"] for p in s["spec"]["ports"]]]
        self.assertEqual(sorted(services), ["quorate-0", "quorate-1", "quorate-2", "quorate-peers"])
        self.assertEqual(o.environment(2)["QUORATE_ADVERTISE_DASHBOARD"], "https://quorate-2.example.com")

    def test_dashboard_is_not_exposed_without_authentication(self):
        with self.assertRaisesRegex(Exception, "dashboard.expose needs"):
            rendered("base", insecure=True, dashboard={"expose": True})


class Management(unittest.TestCase):
    def test_management_port_is_off_by_default(self):
        self.assertNotIn("management", consistency.Objects(rendered("base").values()).ports)

    def test_exposed_management_port_is_in_the_service_for_clients(self):
        o = secure(management={"expose": True})
        self.assertEqual(consistency.problems(o.all), [])
        self.assertIn(15672, [port["port"] for port in o.named("Service", "quorate")["spec"]["ports"]])

    def test_insecure_cluster_can_expose_the_management_port(self):
        o = consistency.Objects(rendered("overlays/dev", management={"expose": True}).values())
        self.assertEqual(ports_of(o.named("Service", "quorate"))["management"], 15672)


class Applications(unittest.TestCase):
    def test_notes_name_the_urls_and_warn_about_plain_text(self):
        values = render.variants()["overlays/tls"].merged()
        self.assertIn("amqps://USER:PASSWORD@quorate.shop.svc:5671", notes(values))
        self.assertIn("mqtts://USER:PASSWORD@quorate.shop.svc:8883", notes(values))
        self.assertIn("https://quorate.shop.svc:15672/api", notes(values))
        self.assertNotIn("WARNING", notes(values))

        plain = notes(render.merge(values, {"management": {"allowPlaintext": True}}))
        self.assertIn("http://quorate.shop.svc:15672/api", plain)
        self.assertIn("WARNING", plain)

    def test_definitions_file_is_on_the_volume_of_its_secret(self):
        o = secure(definitions={"secret": "quorate-definitions"})
        self.assertEqual(consistency.problems(o.all), [])
        self.assertEqual(o.config()["definitions_file"], "/etc/quorate-definitions/definitions.json")

    def test_links_get_their_hosts_and_secrets_and_need_an_egress_rule(self):
        links = {"allow": ["rabbitmq:5672"], "secrets": {"shop": "shop-links"}}
        with self.assertRaisesRegex(Exception, "networkPolicy.egress"):
            secure(links=links)

        o = secure(links=links, networkPolicy={"egress": [{"ports": [{"port": 5672}]}]})
        self.assertEqual(consistency.problems(o.all), [])
        self.assertEqual(o.config()["links"], {"allow": ["rabbitmq:5672"], "secrets_dir": "/etc/quorate-links"})


class Security(unittest.TestCase):
    def test_authentication_without_tls_is_refused(self):
        with self.assertRaisesRegex(Exception, "auth.enabled needs tls.enabled"):
            rendered("base", insecure=True, auth={"enabled": True})

    def test_password_is_generated_by_default_and_outlives_the_release(self):
        def secret():
            values = yaml.safe_load((render.CHART / "values-tls.yaml").read_text())
            return consistency.Objects(render.helm(values).values()).named("Secret", "quorate-admin")

        first, second = secret(), secret()
        self.assertEqual(len(base64.b64decode(first["data"]["password"])), 32)
        self.assertNotEqual(first["data"], second["data"])
        self.assertIn("pre-install", first["metadata"]["annotations"]["helm.sh/hook"])

    def test_kustomize_contains_no_password(self):
        self.assertEqual([name for name, text in render.files().items() if "kind: Secret" in text], [])

    def test_readme_lists_every_name_of_the_certificates(self):
        o = secure()
        for name in ["quorate-peer", "quorate-client"]:
            spec = o.named("Certificate", name)["spec"]
            for kind, hosts in [("DNS", spec["dnsNames"]), ("IP", spec.get("ipAddresses", []))]:
                for host in hosts:
                    self.assertRegex(README, rf"\n\|.*`{re.escape(host)}`", "missing from the table")
                    self.assertRegex(README, rf"{kind}:{re.escape(host)}[,'\"]", "missing from the commands")


if __name__ == "__main__":
    unittest.main()
