//! Makes the requests of `eve`, and returns everything that she sees. Most requests are refused.

use super::attempts::Attempt;
use super::victim::{QUEUES, TOPICS};
use super::{Dice, amqp10};
use crate::harness::{self, Cluster, HttpClient, WAIT_TIMEOUT, run};
use anyhow::{Result, bail, ensure};
use quorate_amqp::client as amqp;
use quorate_amqp::codec::{Properties, TableBuilder, Value, method};
use quorate_client::{Client, Settings};
use quorate_mqtt::client as mqtt;
use quorate_mqtt::codec::{Publish, Qos, Will};
use quorate_topology::generate::SettingsGenerator;
use quorate_topology::{ObjectType, SettingValue};
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

pub(super) const PASSWORD: &str = "a-password-of-eve";

const KEYS: [&str; 3] = ["bob.a", "bob.state", "eve.b"];
const PATTERNS: [&str; 6] = ["#", "#", "*.a", "bob.#", "bob.a", "eve.#"];

/// After this time without a message, a client stops waiting.
const SILENCE: Duration = Duration::from_millis(150);

pub(super) struct Attacker<'a> {
    cluster: &'a Cluster,
    vhost: &'a str,
    admin: Client,
    directory: PathBuf,
}

impl<'a> Attacker<'a> {
    pub(super) async fn new(cluster: &'a Cluster, vhost: &'a str) -> Result<Self> {
        let attacker = Self {
            cluster,
            vhost,
            admin: cluster.client(0)?.vhost(vhost),
            directory: cluster.directory()?.to_owned(),
        };
        std::fs::write(attacker.directory.join("eve.txt"), PASSWORD)?;

        attacker
            .command("admin", &format!("backup --overwrite --file={}/backup", attacker.directory.display()))
            .await?;
        attacker.admin.create_topic("eve.topic", Settings::new()).await?;
        Ok(attacker)
    }

    pub(super) async fn attempt(&mut self, attempt: Attempt, dice: &mut Dice) -> Result<String> {
        // She may have deleted or changed her own queue.
        self.admin.create_queue("eve.inbox", Settings::new(), &[("eve.topic", "#")]).await.ok();

        let (Attempt::Command(text)
        | Attempt::Http(text)
        | Attempt::Amqp(text)
        | Attempt::Amqp10(text)
        | Attempt::Mqtt(text)) = attempt;
        let request = self.fill_in(text, matches!(attempt, Attempt::Http(_) | Attempt::Amqp10(_)), dice);
        let mut seen = match attempt {
            Attempt::Command(_) => self.command("eve", &request).await?,
            Attempt::Http(_) => self.http(&request).await?,
            Attempt::Amqp(_) => format!("{:?}", self.amqp(&request).await),
            Attempt::Amqp10(_) => format!("{:?}", timeout(WAIT_TIMEOUT, self.amqp10(&request)).await?),
            Attempt::Mqtt(_) => {
                format!("{:?}", self.mqtt(&request.replace('.', "/").replace('*', "+")).await)
            }
        };

        for queue in ["eve.inbox", "eve.new"] {
            let body = r#"{"count": 99, "ackmode": "ack_requeue_true", "encoding": "auto"}"#;
            seen += &self.http(&format!("POST /api/queues/{}/{queue}/get {body}", self.vhost)).await?;
        }
        Ok(format!("{request}: {seen}"))
    }

    fn fill_in(&self, template: &str, is_url: bool, dice: &mut Dice) -> String {
        let mut text = template.replace("HOST", self.vhost).replace("NEW", "eve.new");
        let choices: [(&str, &[&str]); 5] = [
            ("TOPIC", &[TOPICS[0], TOPICS[0], TOPICS[1], TOPICS[1], "eve.topic", "eve.new"]),
            ("QUEUE", &[QUEUES[0], QUEUES[1], QUEUES[2], "eve.inbox", "eve.new"]),
            ("CLIENT", &["bob", "eve"]),
            ("PATTERN", &PATTERNS),
            ("KEY", &KEYS),
        ];

        for (word, values) in choices {
            while text.contains(word) {
                text =
                    text.replacen(word, &dice.pick(values).replace('/', if is_url { "%2F" } else { "/" }), 1);
            }
        }
        for (word, object) in [("T_SETTINGS", ObjectType::Topic), ("Q_SETTINGS", ObjectType::Standard)] {
            let generator = SettingsGenerator { topics: &TOPICS, routing_keys: &KEYS };
            let mut settings = Settings::new();
            while settings.is_empty() {
                settings = generator.changes(object, &mut |end| dice.below(end));
            }

            let options = settings.iter().filter_map(|(key, value)| {
                let setting = object.family().setting(key)?;
                let text = if *value == SettingValue::Unset {
                    setting.reset_word().to_owned()
                } else {
                    setting.format(value)
                };
                Some(format!(" --{key}={}", text.replace(' ', "")))
            });
            text = text.replace(word, &String::from_iter(options));
        }
        text.replace("BACKUP", &format!("{}/backup", self.directory.display()))
    }

    async fn command(&self, user: &str, request: &str) -> Result<String> {
        let line = format!(
            "{request} --nodes={} --vhost={} --user={user} --password-file={}/{user}.txt",
            self.cluster.nodes[0].address(),
            self.vhost,
            self.directory.display()
        );
        let output = run(&Vec::from_iter(line.split_whitespace())).await?;

        ensure!(!output.stderr.contains("--help"), "`{request}` is no command: {}", output.stderr);
        Ok(output.stdout + &output.stderr)
    }

    async fn http(&self, request: &str) -> Result<String> {
        let mut parts = request.splitn(3, ' ');
        let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());

        let client = HttpClient::new(self.cluster.nodes[0].ports.dashboard, "eve", PASSWORD);
        Ok(client.send(method, path, body.as_bytes()).await?.body)
    }

    async fn amqp(&self, request: &str) -> Result<Vec<amqp::Event>> {
        let options = amqp::ConnectOptions {
            user: "eve",
            password: PASSWORD,
            virtual_host: self.vhost,
            name: None,
            heartbeat_s: 0,
        };
        let socket = TcpStream::connect(self.cluster.nodes[0].amqp_address()).await?;
        socket.set_nodelay(true)?;
        let mut client = amqp::Client::connect(socket, options).await?;
        client.open_channel(1).await?;

        let mut words = request.split(' ');
        let [verb, name, second, third] = [(); 4].map(|()| words.next().unwrap_or_default());
        match verb {
            "get" => return Ok(Vec::from_iter(client.get(1, name).await?.map(amqp::Event::Delivery))),
            "consume" => {
                let tag = client.consume(1, name).await?;
                client
                    .call(1, method::BasicCancel { consumer_tag: tag.as_bytes(), ..Default::default() })
                    .await?;
            }
            "publish" => publish(&mut client, name, second, third),
            "commit" => {
                client.call(1, method::TxSelect {}).await?;
                publish(&mut client, name, second, third);
                client.call(1, method::TxCommit {}).await?;
            }
            _ => change(&mut client, verb, [name, second, third].map(str::as_bytes)).await?,
        }

        let events = client.take_events().collect();
        client.close().await.ok();
        Ok(events)
    }

    async fn amqp10(&self, request: &str) -> Result<String> {
        let options = quorate_amqp10::client::ConnectOptions {
            user: Some("eve"),
            password: PASSWORD,
            virtual_host: self.vhost,
            container_id: "eve",
            ..Default::default()
        };

        amqp10::attempt(harness::amqp10::connect(&self.cluster.nodes[0], options).await?, request).await
    }

    async fn mqtt(&self, request: &str) -> Result<Vec<mqtt::Event>> {
        let mut words = request.split(' ');
        let [verb, client_id, name] = [(); 3].map(|()| words.next().unwrap_or_default());

        let user = format!("{}:eve", self.vhost);
        let options = mqtt::ConnectOptions {
            client_id,
            clean_start: verb == "clean",
            session_expiry_s: if verb == "clean" { 0 } else { u32::MAX },
            user: Some(&user),
            password: Some(PASSWORD),
            will: (verb == "will").then(|| Will {
                topic: name.to_owned(),
                qos: Qos::AtLeastOnce,
                retain: true,
                ..Will::default()
            }),
            ..Default::default()
        };
        let mut client =
            mqtt::Client::connect(TcpStream::connect(self.cluster.nodes[0].mqtt_address()).await?, options)
                .await?;

        match verb {
            "subscribe" => drop(client.subscribe(name, Qos::AtLeastOnce).await),
            "unsubscribe" => drop(client.unsubscribe(name).await),
            "publish" => drop(
                client.publish(Publish { retain: true, ..Publish::new(name, "forged", Qos::ExactlyOnce) }),
            ),
            _ => {}
        }

        let mut events = Vec::new();
        while let Ok(Ok(event)) = timeout(SILENCE, client.next_event()).await {
            if let mqtt::Event::Received { packet_id, .. } = event {
                client.release(packet_id);
            }
            events.push(event);
        }
        Ok(events)
    }
}

fn publish(client: &mut amqp::Client<TcpStream>, exchange: &str, key: &str, copy_key: &str) {
    let headers =
        TableBuilder::from_json(&[("BCC".to_owned(), serde_json::json!([copy_key]))].into_iter().collect());
    let mut properties = bytes::BytesMut::new();
    Properties { headers: Some(headers.table()), ..Default::default() }.encode(&mut properties);

    let method = method::BasicPublish {
        exchange: exchange.as_bytes(),
        routing_key: key.as_bytes(),
        ..Default::default()
    };
    client.publish(1, method, &properties, &"forged".into());
}

async fn change(client: &mut amqp::Client<TcpStream>, verb: &str, words: [&[u8]; 3]) -> Result<()> {
    let [name, exchange, routing_key] = words;
    let mut arguments = TableBuilder::default();
    arguments.push("x-dead-letter-exchange", Value::String(exchange));

    let method: method::Method<'_> = match verb {
        "declare" => method::QueueDeclare {
            queue: name,
            durable: true,
            arguments: arguments.table(),
            ..Default::default()
        }
        .into(),
        "bind" => method::QueueBind { queue: name, exchange, routing_key, ..Default::default() }.into(),
        "unbind" => method::QueueUnbind { queue: name, exchange, routing_key, ..Default::default() }.into(),
        "purge" => method::QueuePurge { queue: name, ..Default::default() }.into(),
        "delete" => method::QueueDelete { queue: name, ..Default::default() }.into(),
        "bind-exchange" => {
            method::ExchangeBind { destination: name, source: exchange, routing_key, ..Default::default() }
                .into()
        }
        "unbind-exchange" => {
            method::ExchangeUnbind { destination: name, source: exchange, routing_key, ..Default::default() }
                .into()
        }
        "delete-exchange" => method::ExchangeDelete { exchange: name, ..Default::default() }.into(),
        _ => bail!("{verb} is no request"),
    };
    Ok(client.call(1, method).await?)
}
