//! The table of all checks.

use crate::tools::*;
use crate::workspace::Build;
use Program::{Cargo, Clippy, Linters, Node, Pytest, Run, Test};

/// A check that has a name on the command line.
pub(crate) struct Suite {
    pub(crate) name: &'static str,
    checks: &'static str,
    pub(crate) due: Due,
    /// Its time alone on two cores, without building Quorate.
    minutes: u32,
    pub(crate) tools: &'static [Tool],
    pub(crate) program: Program,
}

/// When a suite must pass.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// Only before a merge, because it is a sample of a suite that is due before a release.
    Sample,
    /// Before a merge and before a release.
    Merge,
    Release,
    /// The suite is part of another one, or needs an input from its user.
    OnRequest,
}

/// A program with its arguments, which are split at spaces.
#[derive(Clone, Copy)]
pub(crate) enum Program {
    Cargo(&'static str),
    /// The arguments of `cargo test`. These tests run as many cases as is [due](Due). A suite before a merge must select
    /// `--workspace`: with `--package`, cargo compiles everything again with other features.
    Test(Schedule, &'static str),
    /// The targets to check.
    Clippy(&'static str),
    /// `cargo xtask linters`.
    Linters,
    /// Runs in `tests/python`.
    Pytest(Build, &'static str),
    /// Runs in `tests/browser`.
    Node(&'static str),
    /// One of our programs. `cargo run` would compile it again, with other features than the tests.
    Run(Build, &'static str),
}

/// How a suite shares the machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Schedule {
    Alone,
    /// At the same time as its neighbours of this kind, because they spend much of their time waiting. More than two
    /// would miss their deadlines on two cores.
    Together,
    /// With the CPU time that the later suites leave. It must not depend on real time.
    Background,
}

/// In the order in which they start. The suites that measure come last, when those in the background have ended.
pub(crate) const SUITES: &[Suite] = &[
    Suite {
        name: "format",
        checks: "The formatting of all Rust code",
        due: Due::Merge,
        minutes: 1,
        tools: &[],
        program: Cargo("fmt --all --check"),
    },
    Suite {
        name: "linters",
        checks: "Python, Go, Java, JavaScript and shell files that are not exempt",
        due: Due::Merge,
        minutes: 1,
        tools: &[PYTHON, GO, MAVEN, NODE, MICROMAMBA],
        program: Linters,
    },
    Suite {
        name: "licences",
        checks: "The licences, sources and versions of dependencies",
        due: Due::Merge,
        minutes: 1,
        tools: &[CARGO_DENY],
        program: Cargo("deny --locked check licenses bans sources"),
    },
    Suite {
        name: "advisories",
        checks: "No dependency has a known vulnerability",
        due: Due::Merge,
        minutes: 1,
        tools: &[CARGO_DENY, ADVISORIES],
        program: Cargo("deny --offline --locked check advisories"),
    },
    Suite {
        name: "lint",
        checks: "Clippy, with warnings as errors",
        due: Due::Merge,
        minutes: 6,
        tools: &[],
        program: Clippy("--all-targets"),
    },
    Suite {
        name: "lint-tests",
        checks: "The same for the test programs that `cargo test` leaves out",
        due: Due::Merge,
        minutes: 1,
        tools: &[],
        program: Clippy("--test *"),
    },
    Suite {
        name: "test",
        checks: "The README's command: all unit tests, and each rule",
        due: Due::Merge,
        minutes: 5,
        tools: &[],
        program: Cargo("test --workspace"),
    },
    Suite {
        name: "sim-sample",
        checks: "Five seeds, two planted bugs, and the scenarios of messaging and upgrades",
        due: Due::Sample,
        minutes: 3,
        tools: &[],
        program: Test(
            Schedule::Background,
            "--workspace --test sim -- seeds:: bugs:: messaging:: upgrades::",
        ),
    },
    Suite {
        name: "machine-sample",
        checks: "The state machine with very large states, and with the logs of all releases",
        due: Due::Sample,
        minutes: 2,
        tools: &[],
        program: Test(Schedule::Background, "--workspace --test suite -- --ignored --skip fresh_seeds"),
    },
    Suite {
        name: "cuts-sample",
        checks: "Power cuts of a real file system",
        due: Due::Sample,
        minutes: 1,
        tools: &[LOOP_DEVICES],
        program: Test(Schedule::Alone, "--workspace --test power_cut"),
    },
    Suite {
        name: "consensus",
        checks: "Three replicas in one process, with real elections",
        due: Due::Sample,
        minutes: 1,
        tools: &[],
        program: Test(Schedule::Alone, "--workspace --test cluster"),
    },
    Suite {
        name: "e2e-sample",
        checks: "The tests with real processes, without the longest",
        due: Due::Sample,
        minutes: 7,
        tools: &[],
        program: Test(Schedule::Alone, "--workspace --test e2e"),
    },
    Suite {
        name: "amqp-sample",
        checks: "The conformance cases, examples and guides of AMQP, and a part of the management API",
        due: Due::Sample,
        minutes: 4,
        tools: &[PYTHON, OPENSSL, GO, NODE, MAVEN],
        program: Pytest(
            Build::Test,
            "suites/amqp/test_conformance.py suites/amqp/test_examples.py suites/amqp/test_guides.py \
             suites/amqp/test_logins.py suites/amqp/management/test_access.py suites/amqp/management/test_links.py \
             suites/amqp/management/test_messages.py suites/amqp/management/test_topologies.py",
        ),
    },
    Suite {
        name: "others-sample",
        checks: "The main tests of AMQP 1.0, MQTT, HTTP and gRPC with other clients, and the files in `deploy`",
        due: Due::Sample,
        minutes: 5,
        tools: &[PYTHON, OPENSSL, NODE, PROTON_BUILD, CHROMIUM, MOSQUITTO_CLIENTS, CURL, KUBECTL, PROMETHEUS],
        program: Pytest(
            Build::Test,
            "suites/amqp10/test_conformance.py suites/amqp10/test_clients.py suites/mqtt/test_conformance.py \
             suites/mqtt/test_example.py suites/mqtt/test_logins.py suites/http/test_api.py \
             suites/grpc/test_worker.py suites/deploy",
        ),
    },
    Suite {
        name: "browser-sample",
        checks: "The pages, the main tasks and the security of the dashboard, in its light variant",
        due: Due::Sample,
        minutes: 2,
        tools: &[NODE, CHROMIUM, OPENSSL],
        program: Node(
            "--test --test-concurrency=2 --test-reporter=spec --test-skip-pattern=^(dark|narrow|noscript): \
             pages.test.mjs tasks.test.mjs limits.test.mjs security.test.mjs",
        ),
    },
    Suite {
        name: "crates",
        checks: "The unit tests, the fuzz targets and three replicas, with all of their cases",
        due: Due::Release,
        minutes: 10,
        tools: &[],
        program: Test(
            Schedule::Alone,
            "--workspace --no-fail-fast --lib --test cluster -- --include-ignored",
        ),
    },
    Suite {
        name: "cuts",
        checks: "Five times as many power cuts of a real file system",
        due: Due::Release,
        minutes: 2,
        tools: &[LOOP_DEVICES],
        program: Test(Schedule::Alone, "--workspace --test power_cut --"),
    },
    Suite {
        name: "e2e",
        checks: "All tests with real processes",
        due: Due::Release,
        minutes: 30,
        tools: &[IPTABLES],
        program: Test(Schedule::Alone, "--workspace --test e2e -- --include-ignored"),
    },
    Suite {
        name: "sim",
        checks: "All simulated scenarios, 300 seeds, the operator and the planted bugs",
        due: Due::Release,
        minutes: 35,
        tools: &[],
        program: Test(
            Schedule::Background,
            "--profile sim --package quorate-tests --test sim -- --include-ignored",
        ),
    },
    Suite {
        name: "machine",
        checks: "The state machine and the storage, with all of their cases",
        due: Due::Release,
        minutes: 13,
        tools: &[],
        program: Test(
            Schedule::Background,
            "--profile sim --package quorate-machine --package quorate-storage --test suite -- --include-ignored",
        ),
    },
    Suite {
        name: "amqp",
        checks: "Conformance cases, examples in four languages, the management API",
        due: Due::Release,
        minutes: 25,
        tools: &[PYTHON, OPENSSL, GO, NODE, MAVEN, HAPROXY],
        program: Pytest(Build::Test, "suites/amqp"),
    },
    Suite {
        name: "amqp10",
        checks: "Conformance cases, three clients, hostile input and the example of AMQP 1.0",
        due: Due::Release,
        minutes: 4,
        tools: &[PYTHON, OPENSSL, NODE, PROTON_BUILD],
        program: Pytest(Build::Test, "suites/amqp10"),
    },
    Suite {
        name: "mqtt",
        checks: "Conformance cases, logins and the example of the guide",
        due: Due::Release,
        minutes: 4,
        tools: &[PYTHON, OPENSSL, NODE, CHROMIUM, MOSQUITTO_CLIENTS],
        program: Pytest(Build::Test, "suites/mqtt"),
    },
    Suite {
        name: "http",
        checks: "The HTTP API and webhooks",
        due: Due::Release,
        minutes: 3,
        tools: &[PYTHON, OPENSSL, CURL],
        program: Pytest(Build::Test, "suites/http"),
    },
    Suite {
        name: "grpc",
        checks: "The Python worker, while nodes fail",
        due: Due::Release,
        minutes: 3,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Test, "suites/grpc"),
    },
    Suite {
        name: "deploy",
        checks: "The chart, kustomize files, alerts and systemd unit",
        due: Due::Release,
        minutes: 2,
        tools: &[PYTHON, OPENSSL, KUBECTL, PROMETHEUS],
        program: Pytest(Build::Test, "suites/deploy"),
    },
    Suite {
        name: "browser",
        checks: "The dashboard in a browser",
        due: Due::Release,
        minutes: 9,
        tools: &[NODE, CHROMIUM, OPENSSL, NGINX],
        program: Node("--test --test-concurrency=2 --test-reporter=spec"),
    },
    Suite {
        name: "upgrade",
        checks: "A rolling upgrade from the last release, under traffic",
        due: Due::Release,
        minutes: 20,
        tools: &[],
        program: Test(Schedule::Alone, "--workspace --test upgrade --"),
    },
    Suite {
        name: "differ",
        checks: "Random AMQP programs, compared with RabbitMQ",
        due: Due::Release,
        minutes: 3,
        tools: &[PYTHON, OPENSSL, RABBITMQ],
        program: Pytest(Build::Release, "suites/amqp/test_random_programs.py -m slow -s --seeds=1..500"),
    },
    Suite {
        name: "amqp10-differ",
        checks: "Random programs of flows, drains and outcomes, compared with RabbitMQ",
        due: Due::Release,
        minutes: 5,
        tools: &[PYTHON, OPENSSL, RABBITMQ],
        program: Pytest(Build::Release, "suites/amqp10/test_random_programs.py -m slow --seeds=1..500"),
    },
    Suite {
        name: "amqp10-clients",
        checks: "Logins and failovers with RabbitMQ's clients for AMQP 1.0, and idle connections",
        due: Due::Release,
        minutes: 6,
        tools: &[PYTHON, OPENSSL, GO, NODE, MAVEN, PROTON_BUILD, RABBITMQ],
        program: Pytest(
            Build::Release,
            "suites/amqp10 --ignore suites/amqp10/test_random_programs.py -m slow -s",
        ),
    },
    Suite {
        name: "migrate",
        checks: "A migration from RabbitMQ under traffic and faults",
        due: Due::Release,
        minutes: 7,
        tools: &[PYTHON, OPENSSL, RABBITMQ],
        program: Pytest(
            Build::Test,
            "suites/amqp/test_migration.py suites/amqp/test_random_migrations.py -m slow -s",
        ),
    },
    Suite {
        name: "definitions",
        checks: "Random rollouts of a definitions file, compared with a model",
        due: Due::Release,
        minutes: 3,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Test, "suites/amqp/test_random_definitions.py -m slow"),
    },
    Suite {
        name: "frameworks",
        checks: "Celery, Dramatiq, Spring, NestJS and Watermill, while nodes fail",
        due: Due::Release,
        minutes: 6,
        tools: &[PYTHON, OPENSSL, GO, NODE, MAVEN],
        program: Pytest(Build::Release, "suites/amqp/frameworks/test_applications.py -m slow -s"),
    },
    Suite {
        name: "image",
        checks: "The image with its volumes, and a cluster of containers",
        due: Due::Release,
        minutes: 1,
        tools: &[PYTHON, OPENSSL, DOCKER],
        program: Pytest(Build::Release, "suites/deploy/test_image.py -m slow"),
    },
    Suite {
        name: "prometheus",
        checks: "RabbitMQ's series and Quorate's alerts",
        due: Due::Release,
        minutes: 1,
        tools: &[PYTHON, OPENSSL, PROMETHEUS],
        program: Pytest(Build::Test, "suites/amqp/test_prometheus.py -m slow -s"),
    },
    Suite {
        name: "mqtt-failover",
        checks: "Three MQTT libraries, while nodes are killed",
        due: Due::Release,
        minutes: 1,
        tools: &[PYTHON, OPENSSL, GO, NODE, CHROMIUM],
        program: Pytest(Build::Test, "suites/mqtt/test_failover.py -m slow -s"),
    },
    Suite {
        name: "mqtt-differ",
        checks: "Random MQTT programs, compared with Mosquitto",
        due: Due::Release,
        minutes: 1,
        tools: &[PYTHON, OPENSSL, MOSQUITTO],
        program: Pytest(Build::Release, "suites/mqtt/test_random_programs.py -m slow --seeds=1..500"),
    },
    Suite {
        name: "schemathesis",
        checks: "Requests that are generated from the OpenAPI description",
        due: Due::Release,
        minutes: 1,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Test, "suites/http/test_generated_requests.py -m slow -s"),
    },
    Suite {
        name: "soak",
        checks: "All protocols under faults. Memory and disk use stay level",
        due: Due::Release,
        minutes: 15,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Release, "suites/soak -m slow -s"),
    },
    Suite {
        name: "neighbours",
        checks: "A client keeps working while another virtual host is abused",
        due: Due::Release,
        minutes: 10,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Release, "suites/amqp/neighbours/test_abuses.py -m slow -s"),
    },
    Suite {
        name: "idle-hosts",
        checks: "The cost of 1,000 unused virtual hosts",
        due: Due::Release,
        minutes: 2,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Release, "suites/amqp/neighbours/test_idle_hosts.py -m slow -s"),
    },
    Suite {
        name: "standby",
        checks: "A standby catches up over a slow network, and slows no confirm",
        due: Due::Release,
        minutes: 5,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Release, "suites/amqp/test_standby.py -m slow -s"),
    },
    Suite {
        name: "mqtt-crowd",
        checks: "The limits for 7,000 devices",
        due: Due::Release,
        minutes: 1,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Release, "suites/mqtt/test_crowd.py -m slow -s"),
    },
    Suite {
        name: "mqtt-fleet",
        checks: "A virtual host that is full of MQTT sessions keeps its guarantees",
        due: Due::Release,
        minutes: 5,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Release, "suites/mqtt/test_fleet.py -m slow -s"),
    },
    Suite {
        name: "tidy",
        checks: "The rules of the repository. Part of `test`",
        due: Due::OnRequest,
        minutes: 1,
        tools: &[],
        program: Cargo("test --workspace --test tidy"),
    },
    Suite {
        name: "seeds",
        checks: "A thousand simulated clusters with random faults",
        due: Due::OnRequest,
        minutes: 30,
        tools: &[],
        program: Run(Build::Simulator, ""),
    },
    Suite {
        name: "tutorials",
        checks: "RabbitMQ's tutorials, from `--rabbitmq-tutorials=PATH`",
        due: Due::OnRequest,
        minutes: 1,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Test, "suites/amqp/frameworks/test_tutorials.py -m slow -s"),
    },
    Suite {
        name: "mqtt-paho",
        checks: "Paho's own tests, from `--paho-checkout=PATH`",
        due: Due::OnRequest,
        minutes: 5,
        tools: &[PYTHON, OPENSSL, MOSQUITTO],
        program: Pytest(Build::Test, "suites/mqtt/test_interoperability.py -m slow -s"),
    },
    Suite {
        name: "static",
        checks: "The binary in QUORATE_STATIC_BIN needs no library",
        due: Due::OnRequest,
        minutes: 1,
        tools: &[PYTHON, OPENSSL],
        program: Pytest(Build::Test, "suites/deploy/test_static.py -m slow -s"),
    },
];

impl Suite {
    pub(crate) fn schedule(&self) -> Schedule {
        match self.program {
            Clippy(_) => Schedule::Background,
            Test(schedule, _) => schedule,
            Pytest(..) if self.due == Due::Sample => Schedule::Together,
            _ => Schedule::Alone,
        }
    }

    /// The tools without which the suite cannot start. A test that needs another tool skips itself.
    pub(crate) fn essential_tools(&self) -> &'static [Tool] {
        match self.program {
            Pytest(..) => &[PYTHON, OPENSSL],
            // A missing tool is a failure there, but only if a file needs the tool.
            Linters => &[],
            Test(..) if self.tools == [IPTABLES] => &[],
            _ => self.tools,
        }
    }
}

/// The output of `--list`.
pub(crate) fn format_table() -> String {
    let sections = [
        (Due::Merge, "Before a merge and before a release"),
        (Due::Sample, "Only before a merge"),
        (Due::Release, "Only before a release"),
        (Due::OnRequest, "On request"),
    ];
    let mut table = String::new();

    for (due, heading) in sections {
        table += &format!("{heading}:\n");

        for Suite { name, checks, minutes, tools, .. } in SUITES.iter().filter(|suite| suite.due == due) {
            table += &format!("  {name:<16}{minutes:>3} min  {checks}\n");
            if !tools.is_empty() {
                let names = Vec::from_iter(tools.iter().map(|tool| tool.name));
                table += &format!("{:27}Needs {}\n", "", names.join(", "));
            }
        }
        table += "\n";
    }
    table + "Each time is for one suite alone on two cores, without building Quorate."
}
