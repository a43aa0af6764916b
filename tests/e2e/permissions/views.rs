//! Searches every page, command and API for the markers of the [`Neighbour`].

use super::neighbour::{BLOCKED_LINK, DEVICE, HOST, MESSAGE_ID, NAME, Neighbour, PART, QUEUE, TOPIC};
use crate::access::{ADMIN_PASSWORD, CLERK_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, HttpClient, run};
use crate::sign_in::sign_in;
use anyhow::{Result, ensure};
use quorate_client::{Client, ClientOptions, Credentials, v1};
use serde_json::json;
use std::collections::BTreeSet;

const OWN_HOST: &str = "own";

/// The commands that only show something. Words in capitals stand for the names of the neighbour.
const COMMANDS: &str = "
    cluster status, cluster status --output=json, cluster replicas, top --once --interval=100ms, vhost list, vhost describe HOST,
    vhost describe x-host, search name, policy list, binding list, producer list, queue list --output=json, queue describe QUEUE,
    queue describe QUEUE --output=json, queue peek QUEUE, topic list --output=json, topic describe TOPIC,
    topic describe amq.default, topic describe amq.topic --output=json, topic trace TOPIC 0, trace MESSAGE --output=json,
    read TOPIC, export --queue=QUEUE, link list --output=json, link describe LINK, connection list --output=json,
    connection list --queue=QUEUE, mqtt sessions --output=json, mqtt session DEVICE, mqtt retained, user list, user whoami,
    permission list, role list, quota list, definitions export";

/// The same for the management API.
const PATHS: &str = "
    overview, nodes, whoami, vhosts, vhosts/HOST, vhosts/HOST/connections, vhost-limits, queues, queues/detailed, queues/HOST,
    queues/HOST/QUEUE, queues/HOST/QUEUE/bindings, exchanges, exchanges/HOST/TOPIC, bindings, consumers, connections, channels,
    policies, operator-policies, parameters, shovels, federation-links, users, permissions, topic-permissions, definitions,
    definitions/HOST, aliveness-test/HOST, health/checks/virtual-hosts, health/checks/node-is-quorum-critical,
    health/checks/quorum-queues-without-elected-leaders/all-vhosts";

/// The pages from which the search follows all links of the dashboard.
const FIRST_PAGES: &str = "
    /?vhost=HOST, /search?find=name, /trace?find=MESSAGE&vhost=HOST, /queue?name=QUEUE&vhost=HOST, /topic?name=TOPIC&vhost=HOST,
    /mqtt-session?name=DEVICE&vhost=HOST, /payload?name=TOPIC&offset=0&vhost=HOST, /actions/set-permissions?name=tenant,
    /actions/set-topic-permission?name=tenant, /actions/move-leader?name=2, /actions/drain?name=1";

/// A request, and the answer without the markers that it only repeats.
struct View {
    request: String,
    answer: String,
}

struct Reader<'a> {
    cluster: &'a Cluster,
    user: &'a str,
    password: &'a str,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_tenant_finds_no_marker_and_a_monitoring_user_finds_only_names() -> Result<()> {
    // The neighbour uses the last node, and the readers the first.
    let cluster = start_with_auth(3, no_extra_arguments).await?;
    let _neighbour = Neighbour::new(&cluster).await?;
    create_readers(&cluster).await?;

    let admin = Reader { cluster: &cluster, user: "admin", password: ADMIN_PASSWORD };
    let monitor = Reader { user: "monitor", password: CLERK_PASSWORD, ..admin };
    let tenant = Reader { user: "tenant", ..monitor };
    let mut leaks = Vec::new();

    for views in admin.all_views(HOST).await? {
        ensure!(
            !showing(&views, NAME).is_empty() && !showing(&views, PART).is_empty(),
            "the search finds nothing"
        );
    }
    for views in monitor.all_views(HOST).await? {
        ensure!(!showing(&views, NAME).is_empty(), "a monitoring user must see the names");
        leaks.extend(showing(&views, PART).into_iter().map(|leak| format!("monitor: {leak}")));
    }
    for host in [OWN_HOST, HOST] {
        for views in tenant.all_views(host).await? {
            let found = [NAME, PART].into_iter().flat_map(|marker| showing(&views, marker));
            leaks.extend(found.map(|leak| format!("tenant: {leak}")));
        }
    }

    ensure!(admin.count_connections_with(PART).await? > 0);
    if monitor.count_connections_with(PART).await? > 0 {
        leaks.push("monitor: the search for connections confirms a routing key".to_owned());
    }
    if tenant.client()?.vhosts().await?.iter().any(|vhost| vhost.name != OWN_HOST) {
        leaks.push("tenant: ListVhosts".to_owned());
    }

    ensure!(leaks.is_empty(), "{}", leaks.join("\n"));
    cluster.finish().await
}

/// The tenant has every permission in its own virtual host.
async fn create_readers(cluster: &Cluster) -> Result<()> {
    let admin = cluster.client_of(0)?;
    let definitions = json!({
        "vhosts": [{ "name": OWN_HOST }],
        "users": [
            { "name": "tenant", "password": CLERK_PASSWORD, "tags": "policymaker" },
            { "name": "monitor", "password": CLERK_PASSWORD, "tags": "monitoring" },
        ],
        "permissions": [{ "user": "tenant", "vhost": OWN_HOST, "configure": ".*", "write": ".*", "read": ".*" }],
    });
    let file = definitions.to_string().into();
    admin.import_definitions(v1::ImportDefinitionsRequest { file, ..Default::default() }).await?;

    let grant = v1::Grant {
        permissions: vec!["administer".to_owned()],
        vhost: OWN_HOST.to_owned(),
        name_filter: "#".to_owned(),
        name_regex: None,
    };
    admin.put_role("owner", vec![grant]).await?;
    admin.set_roles("tenant", &["owner".to_owned()]).await?;
    cluster.wait_converged().await.map(drop)
}

impl Reader<'_> {
    async fn all_views(&self, host: &str) -> Result<[Vec<View>; 3]> {
        Ok([self.commands(host).await?, self.management_api(host).await?, self.dashboard(host).await?])
    }

    async fn commands(&self, host: &str) -> Result<Vec<View>> {
        let file = self.cluster.directory()?.join(format!("{}.txt", self.user));
        std::fs::write(&file, self.password)?;
        let node = self.cluster.nodes[0].address();

        let mut views = Vec::new();
        for command in requests(COMMANDS, host) {
            let request = format!("{command} --vhost={host}");
            let line =
                format!("{request} --nodes={node} --user={} --password-file={}", self.user, file.display());
            let output = run(&Vec::from_iter(line.split(' '))).await?;

            ensure!(!output.stderr.contains("--help"), "`{command}` is no command: {}", output.stderr);
            views.push(View::new(request, output.stdout + &output.stderr));
        }
        Ok(views)
    }

    async fn management_api(&self, host: &str) -> Result<Vec<View>> {
        let client = HttpClient::new(self.cluster.nodes[0].ports.dashboard, self.user, self.password);

        let mut views = Vec::new();
        for path in requests(PATHS, host).map(|path| format!("/api/{path}")) {
            let answer = client.send("GET", &path, b"").await?.body;
            views.push(View::new(path, answer));
        }

        let path = format!("/api/queues/{host}/{QUEUE}/get");
        let body = br#"{"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}"#;
        let answer = client.send("POST", &path, body).await?.body;
        views.push(View::new(path, answer));
        Ok(views)
    }

    /// Opens each page and each dialog once for each object.
    async fn dashboard(&self, host: &str) -> Result<Vec<View>> {
        let browser = sign_in(&self.cluster.nodes[0], self.user, self.password).await?;
        let mut pending = Vec::from_iter(requests(FIRST_PAGES, host));
        let mut opened = BTreeSet::new();

        let mut views = Vec::new();
        while let Some(url) = pending.pop() {
            let is_key = |part: &&str| part.starts_with('/') || part.starts_with("name=");
            if !opened.insert(String::from_iter(url.split(['?', '&']).filter(is_key))) {
                continue;
            }

            let page = browser.send("GET", &url, b"").await?.body;
            pending.extend(links_of(&page).filter(|link| link.contains(&format!("vhost={host}"))));
            views.push(View::new(url, page));
        }
        Ok(views)
    }

    async fn count_connections_with(&self, text: &str) -> Result<u64> {
        let request = v1::ListConnectionsRequest { contains: text.to_owned(), ..Default::default() };

        Ok(self.client()?.list_connections(request).await?.total)
    }

    fn client(&self) -> Result<Client> {
        let credentials = Some(Credentials::password(self.user, self.password)?);
        let options = ClientOptions { credentials, ..self.cluster.options.clone() };

        Ok(Client::new(&[self.cluster.nodes[0].address()], options)?)
    }
}

impl View {
    fn new(request: String, answer: String) -> Self {
        let words = request.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
        let own_markers = words.filter(|word| word.starts_with(NAME) || word.starts_with(PART));
        let answer = own_markers.fold(answer, |answer, marker| answer.replace(marker, ""));

        Self { request, answer }
    }
}

/// The entries of a list, with the names filled in.
fn requests(list: &str, host: &str) -> impl Iterator<Item = String> {
    let names = [
        ("HOST", host),
        ("QUEUE", QUEUE),
        ("TOPIC", TOPIC),
        ("DEVICE", DEVICE),
        ("LINK", BLOCKED_LINK),
        ("MESSAGE", MESSAGE_ID),
    ];

    list.split(',').map(move |entry| {
        names.iter().fold(entry.trim().to_owned(), |text, (word, name)| text.replace(word, name))
    })
}

fn links_of(page: &str) -> impl Iterator<Item = String> {
    let targets = page.split(r#"href=""#).skip(1).filter_map(|rest| rest.split('"').next());

    targets.filter(|target| target.starts_with('/')).filter_map(|target| {
        let url = target.replace("&#38;", "&").replace("&amp;", "&");
        url.split('#').next().map(str::to_owned)
    })
}

/// Each request whose answer has the marker, with the text from there on.
fn showing(views: &[View], marker: &str) -> Vec<String> {
    let excerpt = |view: &View| {
        let rest = &view.answer[view.answer.find(marker)?..];
        Some(format!("{}: {}", view.request, String::from_iter(rest.chars().take(60))))
    };

    views.iter().filter_map(excerpt).collect()
}
