//! The interpreter of the command language of the golden scenarios (see `scenarios.rs`).
//!
//! Each line is one log entry, unless the table says "no entry". `T` is a topic, `S` a queue, `P` a producer,
//! and `MS` a number of milliseconds.
//!
//! | command | meaning |
//! |---|---|
//! | `group N` | first line only: run the state machine of group N (default 1; 0 is the system group) |
//! | `open-node-session NODE BOOT`, `open-session MS`, `close-session ID`, `expire-node ID` | open and close sessions |
//! | `open-producer P MS [as=INSTANCE]`, `delete-producer P` | open and delete producers |
//! | `as ID: OP`, `as ID#N: OP` | run OP in session ID (default 1), with the next sequence number or with number N |
//! | `again` | apply the operations of the previous entry again, unchanged |
//! | `create-topic T [age=MS] [bytes=N] [alternate=T] [window=MS] [compacted] [by-name] [by-hash] [delete-when-unused]`, `configure-topic …`, `delete-topic T [if-unused]` | manage topics |
//! | `create-queue S [lease=MS] [lease=none] [attempts=N] [backoff=KIND:MS[:MAX_MS]] [ttl=MS] [dead=T] [dead-routing-key=ROUTING_KEY] [at-most-once] [dead-letters-max=N] [dead-letters-bytes=N] [dead-letters-age=MS] [priority-max=N] [KIND] [messages-max=N] [bytes-max=N] [drop-oldest] [auto]`, `delete-queue S`, `purge S` | manage queues |
//! | `create-queue S … [owner=SESSION.CONNECTION] [delete-when-unused] [expires=MS]`, `renew S` | limit and renew the lifetime of a queue |
//! | `create-queue S … [bind=T:FILTER]… [start=OFFSET]` | create a queue together with its bindings |
//! | `delete-queue S [if-unused] [if-empty] [owner=SESSION.CONNECTION]` | delete a queue under conditions |
//! | `change-topic T OPTION… [yes] [dry-run]`, `change-queue S …` | change only the named settings; `!OPTION` resets one |
//! | `@KEY=VALUE`, `@KEY` | options of `create-…` and `change-…` that set or remove an annotation |
//! | `redrive S [FIRST-LAST]…`, `discard S [FIRST-LAST]…` | redrive or discard dead letters by number, or all if no range is given |
//! | `pause S [user=NAME]`, `resume S`, `purge S before=POSITION` | pause and resume deliveries, and purge older messages |
//! | `redrive-to-origin S [FIRST-LAST]…`, `discard-queued S [FIRST-LAST]…` | redrive or discard messages of a queue of a dead-letter topic, by position |
//! | `seek S latest`, `seek S offset=N`, `seek S time=MS` | seek |
//! | `bind T S FILTER[,FILTER]… [start=OFFSET] [time=MS] [auto]`, `unbind T S FILTER` | manage bindings; a filter is a pattern, `exact:TEXT` or `all:TEXT`, and may match headers: `#{all:K=V&K=V}`, `a.*{any:K=V}` |
//! | `bind-topic FROM TO FILTER[,FILTER]…`, `unbind-topic FROM TO FILTER` | manage bindings between topics |
//! | `backfill T S VERSION FROM-TO [OFFSET*COUNT[OPTION…]]…` | the matches of the leader's scan; TO is exclusive, and T and S are ids |
//! | `publish T ROUTING_KEY[*COUNT][OPTION…]… [mandatory] [auto]` | publish messages of ten bytes; `''` is the empty routing key; an OPTION is `|key=K`, `|priority=N`, `|ttl=MS`, `|at=MS`, `|delay=MS`, `|id=ID`, `|header-id=ID` or `|empty` |
//! | `cancel T OFFSET` | cancel a scheduled message; alone on a line, it is refused, as on a node, until all backfills have passed the message |
//! | `publish-each T ROUTING_KEY[*COUNT]… [auto] / T …` | publish to several topics in one operation |
//! | `attach N S CREDIT [priority=N] [identity=IDENTITY] [epoch=N]`, `credit N C`, `detach N WRITTEN` | manage consumer N of the session |
//! | `attach N S CREDIT … [exclusive] [passive]`, `make-passive N`, `pull N` | use the modes of consumers |
//! | `ack N FIRST-LAST@ATTEMPT…`, `nack …`, `reject …`, `extend …`, `release …`, `nack-after MS N …` | settle positions as consumer N; `:FAILURE` after a range is its failure text |
//! | `settle N VERDICT FIRST-LAST@ATTEMPT / …` | settle with several verdicts in one operation |
//! | `commit PART / PART…` | commit; a part is `ack S IDENTITY[:EPOCH] FIRST-LAST@ATTEMPT…`, `nack …`, `reject …` or `T ROUTING_KEY[*COUNT]… [auto]` |
//! | `commit-stored PART / PART…` | a commit that must store each of its messages |
//! | `form NODE…`, `register NODE INCARNATION`, `create-vhost NAME`, `delete-vhost NAME ID REVISION` | operations of the system group |
//! | `close-vhost REVISION`, `open-vhost REVISION` | the steps of deleting and creating a virtual host that its own group applies |
//! | `wait MS` | no entry: advance the clock |
//! | `tick` | run the timer tasks that are due |
//! | `compact` | propose the prepared compaction, or else a new one if any block is worth compacting |
//! | `prepare-compaction` | no entry: prepare a compaction for a later `compact` |
//! | `prepare-sparse-compaction` | no entry: prepare a compaction of entries with few unsettled messages for a later `compact` |
//! | `move` | propose the prepared move, or else a new one if there are small consecutive blocks |
//! | `prepare-move` | no entry: prepare a move for a later `move` |
//! | `hold-dead-letters`, `move-dead-letters` | stop and resume the moves of pending dead letters, which otherwise follow each entry |
//! | `reload` | no entry: reload the state machine from its rows |
//! | `show` | no entry: print the state |
//! | `peek S [from=N] [limit=N] [ready] [leased] [delayed] [dead]` | no entry: print the messages of a queue |
//! | `trace T OFFSET ROUTING_KEY` | no entry: print the state or outcome of a message in each queue |
//! | `blocks T` | no entry: print the location and provenance of each block of a topic |

mod annotations;
mod leader;
mod lifetime;
mod show;

use crate::common::{self, Driver, Step, newest_machine, node_record, queue_name, topic};
use bytes::Bytes;
use quorate_machine::{
    CommitSettle, ConfigureMode, ConsumerIdentity, DeadLetterRange, Declare, Entity, Envelope, KeyHash,
    Match, MessageOptions, Op, Origin, Publish, SessionOp, SessionOwner, Settlement, Start, SystemOp,
    Verdict, VhostOp,
};
use quorate_topology::{
    BacklogLimit, Backoff, DeadLetterLimits, QueueConfig, QueueKind, Routing, Settings, TopicConfig, WhenFull,
};
use quorate_types::{
    BootId, ConsumerId, GroupId, Limits, Millis, NodeId, QueueId, RoutingKey, SessionId, TopicId, UserName,
    VhostId, VhostName,
};
use std::time::Duration;

/// A state machine that is driven by scenario commands.
pub(crate) struct Script {
    driver: Driver,
    last: Vec<Step>,
    /// A compaction or move that the leader has prepared but not yet proposed.
    prepared: Option<Step>,
    leader: leader::Leader,
}

impl Script {
    pub(crate) fn new() -> Self {
        Self {
            driver: Driver::new(common::VHOST),
            last: Vec::new(),
            prepared: None,
            leader: leader::Leader::default(),
        }
    }

    /// Executes one line and returns its output.
    pub(crate) fn execute(&mut self, line: &str) -> Vec<String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["group", id] => {
                assert!(self.driver.log.is_empty(), "`group` must precede the first entry");
                self.driver = Driver::new(GroupId::new(number(id)));
                return Vec::new();
            }
            ["wait", ms] => {
                self.driver.wait(number(ms));
                return Vec::new();
            }
            ["show"] => return show::state(&self.driver),
            ["peek", name, ref options @ ..] => {
                return show::peek(self.driver.state(), &queue_name(name), options);
            }
            ["trace", name, offset] => {
                return show::trace(&self.driver, &topic(name), number(offset));
            }
            ["blocks", name] => return show::blocks(self.driver.state(), &topic(name)),
            ["reload"] => {
                self.driver.machine = self.driver.reloaded();
                return Vec::new();
            }
            ["hold-dead-letters"] => {
                self.leader.is_held = true;
                return Vec::new();
            }
            ["move-dead-letters"] => {
                self.leader.is_held = false;
                return self.leader.move_dead_letters(&mut self.driver);
            }
            ["again"] => {}
            ["prepare-compaction"] => {
                self.prepared = common::compaction_proposal(&self.driver);
                return Vec::new();
            }
            ["prepare-sparse-compaction"] => {
                self.prepared = common::sparse_compaction_proposal(&self.driver);
                return Vec::new();
            }
            ["compact"] => match self.prepared.take().or_else(|| common::compaction_proposal(&self.driver)) {
                Some(step) => self.last = vec![step],
                None => return vec!["nothing to compact".to_owned()],
            },
            ["prepare-move"] => {
                self.prepared = common::move_proposal(&self.driver, u64::MAX);
                return Vec::new();
            }
            ["move"] => {
                match self.prepared.take().or_else(|| common::move_proposal(&self.driver, u64::MAX)) {
                    Some(step) => self.last = vec![step],
                    None => return vec!["nothing to move".to_owned()],
                }
            }
            _ => {
                if let Some(refused) = self.refuse_early_cancel(&words) {
                    return vec![refused];
                }
                self.last = line.split(" ; ").map(|op| self.step(op.trim())).collect();
            }
        }
        let applied = self.driver.apply(&self.last);
        self.driver.check();
        self.leader.record(&self.last, &applied.replies);

        let mut output = show::applied(&applied);
        output.extend(self.leader.move_dead_letters(&mut self.driver));
        output
    }

    /// The refusal that a node returns for a `cancel` without proposing it, if any.
    fn refuse_early_cancel(&self, words: &[&str]) -> Option<String> {
        let ["cancel", name, offset] = words else { return None };
        let passed = self.driver.state().check_backfills_passed(&topic(name), number(offset));
        passed.err().map(|error| show::refused(&error))
    }

    /// Checks that another replica reaches the same state by applying the scenario's log.
    pub(crate) fn check_replay(&self) {
        let mut other = newest_machine(self.driver.machine.group(), Limits::default());
        self.driver.log.iter().for_each(|(id, batch)| drop(other.apply(*id, batch)));
        assert_eq!(other.image(), self.driver.machine.image());
        assert_eq!(other.hash(), self.driver.machine.hash());
    }

    fn step(&mut self, line: &str) -> Step {
        let (session, sequence, line) = match line.strip_prefix("as ").and_then(|l| l.split_once(": ")) {
            Some((sender, op)) => match sender.split_once('#') {
                Some((id, sequence)) => (number(id), Some(number(sequence)), op),
                None => (number(sender), None, op),
            },
            None => (1, None, line),
        };
        let session = SessionId::new(session);
        let (op, fragment) = parse_operation(line, session);
        if needs_no_session(&op) {
            return Step { envelope: Envelope { origin: Origin::Unnumbered, op }, fragment };
        }
        match sequence {
            Some(sequence) => {
                Step { envelope: Envelope { origin: Origin::Session { session, sequence }, op }, fragment }
            }
            None => Step { fragment, ..self.driver.step(session, op) },
        }
    }
}

/// Whether scenarios apply the operation without a session: session management, the leader's own operations and
/// operations of the system group.
fn needs_no_session(op: &Op) -> bool {
    matches!(
        op,
        Op::Session(SessionOp::OpenNodeSession { .. })
            | Op::Session(SessionOp::OpenSession { .. })
            | Op::Session(SessionOp::OpenProducer { .. })
            | Op::Session(SessionOp::CloseSession { .. })
            | Op::Session(SessionOp::ExpireNode { .. })
            | Op::Tick
            | Op::Vhost(VhostOp::Backfill { .. })
            | Op::System(SystemOp::FormCluster { .. })
            | Op::System(SystemOp::RegisterNode { .. })
            | Op::System(SystemOp::CreateVhost { .. })
            | Op::System(SystemOp::DeleteVhost { .. })
            | Op::System(SystemOp::PutQuota { .. })
            | Op::System(SystemOp::DeleteQuota { .. })
    )
}

fn parse_operation(line: &str, session: SessionId) -> (Op, Bytes) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [name, args @ ..] = &words[..] else { panic!("an empty operation") };
    if *name == "publish" {
        let (publish, fragment) = publish(args);
        return (publish.into(), fragment);
    }
    if *name == "publish-each" {
        return common::publish_each(args.split(|word| *word == "/").map(publish));
    }
    if let "commit" | "commit-stored" = *name {
        let (mut settles, mut publishes) = (Vec::new(), Vec::new());
        for part in args.split(|word| *word == "/").filter(|part| !part.is_empty()) {
            match part {
                [name @ ("ack" | "nack" | "reject"), s, identity, ranges @ ..] => {
                    let (identity, epoch) = identity.split_once(':').unwrap_or((identity, "0"));
                    settles.push(CommitSettle {
                        queue: queue_name(s),
                        token: common::identity(u8::try_from(number(identity)).unwrap(), 0).unwrap().token,
                        epoch: number(epoch),
                        settlements: settlements(parse_verdict(name), ranges),
                    });
                }
                part => publishes.push(publish(part)),
            }
        }
        let (mut op, fragment) = common::commit(settles, publishes.into_iter());
        if let Op::Vhost(VhostOp::Commit(commit)) = &mut op {
            commit.must_store = *name == "commit-stored";
        }
        return (op, fragment);
    }
    let op = session_op(name, args)
        .or_else(|| metadata_op(name, args))
        .or_else(|| delivery_op(name, args, session))
        .or_else(|| system_op(name, args));
    (op.unwrap_or_else(|| panic!("not a command: {line:?}")), Bytes::new())
}

fn publish(args: &[&str]) -> (Publish, Bytes) {
    let [name, runs @ ..] = args else { panic!("publish TOPIC ROUTING_KEY…") };
    let (auto, runs) = match runs {
        [runs @ .., "auto"] => (true, runs),
        runs => (false, runs),
    };
    let (mandatory, runs) = match runs {
        [runs @ .., "mandatory"] => (true, runs),
        runs => (false, runs),
    };

    let mut bodies = Vec::new();
    for word in runs {
        let body = if word.contains("|k=v") { common::BODY_WITH_HEADER } else { common::BODY };
        bodies.extend((0..parse_run(word).1).map(|_| body));
    }

    let runs: Vec<(&str, u32, MessageOptions)> = runs.iter().map(|word| parse_run(word)).collect();
    let (publish, _) = common::publish_with(name, &runs);
    (Publish { create_topic: auto, mandatory, ..publish }, quorate_machine::block::fragment(&bodies))
}

/// Parses `ROUTING_KEY[*COUNT][|OPTION]…`. The option `k=v` is a header, which belongs to the body.
fn parse_run(word: &str) -> (&str, u32, MessageOptions) {
    let mut parts = word.split('|');
    let head = parts.next().unwrap_or_default();
    let (routing_key, count) = match head.split_once('*') {
        Some((routing_key, count)) if count.parse::<u32>().is_ok() => (routing_key, number_u32(count)),
        _ => (head, 1),
    };
    let mut options = MessageOptions::default();
    for part in parts {
        match part.split_once('=') {
            Some(("key", key)) => options.key = KeyHash::of(key.as_bytes()),
            Some(("priority", n)) => options.priority = u8::try_from(number(n)).unwrap(),
            Some(("ttl", ms)) => options.ttl_ms = number(ms),
            Some(("at", ms)) => options.deliver_at = Millis::new(number(ms)),
            Some(("delay", ms)) => options.delay_ms = number(ms),
            None if part == "empty" => options.tombstone = true,
            Some(("k", "v")) => {}
            Some(("id", id)) => options.message_id = KeyHash::of(id.as_bytes()),
            Some(("header-id", id)) => {
                options.message_id = KeyHash::of(id.as_bytes());
                options.is_id_from_header = true;
            }
            _ => panic!("not an option: {part:?}"),
        }
    }
    (if routing_key == "''" { "" } else { routing_key }, count, options)
}

fn session_op(name: &str, args: &[&str]) -> Option<Op> {
    Some(match (name, args) {
        ("open-node-session", [node, boot]) => Op::Session(SessionOp::OpenNodeSession {
            node: NodeId::new(number(node)),
            boot: BootId::new(number(boot)),
        }),
        ("open-session", [ms]) => Op::Session(SessionOp::OpenSession {
            owner: SessionOwner::Address(KeyHash::NONE),
            timeout: Duration::from_millis(number(ms)),
        }),
        ("open-producer", [p, ms, options @ ..]) => {
            let instance = u8::try_from(number_option(options, "as").unwrap_or(0)).unwrap();
            common::open_producer(p, instance, number(ms))
        }
        ("delete-producer", [p]) => {
            Op::Session(SessionOp::DeleteProducer { producer: common::producer(p), user: None })
        }
        ("close-session", [id]) => {
            Op::Session(SessionOp::CloseSession { session: SessionId::new(number(id)) })
        }
        ("expire-node", [id]) => Op::Session(SessionOp::ExpireNode { session: SessionId::new(number(id)) }),
        ("tick", []) => Op::Tick,
        _ => return None,
    })
}

fn metadata_op(name: &str, args: &[&str]) -> Option<Op> {
    Some(match (name, args) {
        ("create-topic", [t, options @ ..]) => {
            let header = Settings::new().with("hash-header", text_option(options, "hash-header"));
            common::declare_topic(t, &topic_config(options), &annotations::parse(header, options)).into()
        }
        ("configure-topic", [t, options @ ..]) => common::configure_topic(topic(t), topic_config(options)),
        ("change-topic", [t, options @ ..]) => {
            let changes = named_settings(options, |options| common::topic_settings(&topic_config(options)));
            common::configure(Entity::Topic(topic(t)), changes, mode(options)).into()
        }
        ("change-queue", [s, options @ ..]) => {
            let changes = named_settings(options, |options| common::queue_settings(&queue_config(options)));
            common::configure(Entity::Queue(queue_name(s)), changes, mode(options)).into()
        }
        ("delete-topic", [t, options @ ..]) => {
            Op::Vhost(VhostOp::DeleteTopic { topic: topic(t), if_unused: options.contains(&"if-unused") })
        }
        ("create-queue", [s, options @ ..]) => {
            let mut declare = common::declare_queue(
                s,
                &queue_config(options),
                &annotations::parse(Settings::new(), options),
            );
            for (name, filter) in
                options.iter().filter_map(|option| option.strip_prefix("bind=")?.split_once(':'))
            {
                declare.bindings.entry(topic(name)).or_default().push(common::selector(filter));
            }
            Declare { create_topics: options.contains(&"auto"), start: start(options), ..declare }.into()
        }
        ("delete-queue", [s, options @ ..]) => lifetime::delete(s, options).into(),
        ("renew", [s]) => VhostOp::RenewQueue { queue: queue_name(s), is_poll: false }.into(),
        ("cancel", [t, offset]) => Op::Vhost(VhostOp::Cancel { topic: topic(t), offset: number(offset) }),
        ("redrive", [s, ranges @ ..]) => common::redrive(queue_name(s), dead_letters(ranges)),
        ("redrive-to-origin", [s, ranges @ ..]) => {
            common::redrive_to_origin(queue_name(s), dead_letters(ranges))
        }
        ("discard", [s, ranges @ ..]) => common::discard(queue_name(s), dead_letters(ranges)),
        ("discard-queued", [s, ranges @ ..]) => common::discard_queued(queue_name(s), dead_letters(ranges)),
        ("purge", [s, options @ ..]) => {
            Op::Vhost(VhostOp::Purge { queue: queue_name(s), before: number_option(options, "before") })
        }
        ("pause", [s, options @ ..]) => {
            let user = text_option(options, "user").map(|name| UserName::parse(name).unwrap());
            Op::Vhost(VhostOp::SetPaused { queue: queue_name(s), paused: true, user })
        }
        ("resume", [s]) => Op::Vhost(VhostOp::SetPaused { queue: queue_name(s), paused: false, user: None }),
        ("seek", [s, to]) => Op::Vhost(VhostOp::Seek { queue: queue_name(s), to: seek_to(to) }),
        ("bind", [t, s, filters, rest @ ..]) => Op::Vhost(VhostOp::Bind {
            topic: topic(t),
            queue: queue_name(s),
            selectors: filters.split(',').map(common::selector).collect(),
            start: start(rest),
            create_topic: rest.contains(&"auto"),
        }),
        ("backfill", [t, s, version, range, matches @ ..]) => {
            let (from, to) = range.split_once('-').unwrap();
            Op::Vhost(VhostOp::Backfill {
                topic: TopicId::new(number(t)),
                queue: QueueId::new(number(s)),
                version: number(version),
                from: number(from),
                to: number(to),
                matches: matches.iter().map(|m| parse_match(m)).collect(),
            })
        }
        ("unbind", [t, s, f]) => Op::Vhost(VhostOp::Unbind {
            topic: topic(t),
            queue: queue_name(s),
            selector: common::selector(f),
        }),
        ("bind-topic", [from, to, filters]) => Op::Vhost(VhostOp::BindTopic {
            from: topic(from),
            to: topic(to),
            selectors: filters.split(',').map(common::selector).collect(),
        }),
        ("unbind-topic", [from, to, f]) => Op::Vhost(VhostOp::UnbindTopic {
            from: topic(from),
            to: topic(to),
            selector: common::selector(f),
        }),
        _ => return None,
    })
}

fn delivery_op(name: &str, args: &[&str], session: SessionId) -> Option<Op> {
    let consumer = |n: &str| ConsumerId { session, number: number(n) };
    Some(match (name, args) {
        ("attach", [n, s, credit, options @ ..]) => Op::Vhost(VhostOp::Attach {
            consumer: consumer(n),
            queue: queue_name(s),
            credit: number_u32(credit),
            priority: priority(options),
            identity: identity(options),
            mode: lifetime::consumer_mode(options),
            held: Vec::new(),
        }),
        ("make-passive", [n]) => VhostOp::MakePassive { consumer: consumer(n) }.into(),
        ("pull", [n]) => VhostOp::Pull { consumer: consumer(n) }.into(),
        ("credit", [n, credit]) => {
            Op::Vhost(VhostOp::SetCredit { consumer: consumer(n), credit: number_u32(credit) })
        }
        ("detach", [n, written]) => {
            Op::Vhost(VhostOp::Detach { consumer: consumer(n), written: number(written), is_lost: false })
        }
        ("ack" | "nack" | "reject" | "extend" | "release", [n, ranges @ ..]) => Op::Vhost(VhostOp::Settle {
            consumer: consumer(n),
            settlements: settlements(parse_verdict(name), ranges),
        }),
        ("settle", [n, parts @ ..]) => {
            let parts = parts
                .split(|word| *word == "/")
                .flat_map(|part| settlements(parse_verdict(part[0]), &part[1..]));
            Op::Vhost(VhostOp::Settle { consumer: consumer(n), settlements: parts.collect() })
        }
        ("nack-after", [ms, n, ranges @ ..]) => {
            let verdict = Verdict::NackAfter { delay_ms: number_u32(ms) };
            Op::Vhost(VhostOp::Settle { consumer: consumer(n), settlements: settlements(verdict, ranges) })
        }
        _ => return None,
    })
}

fn system_op(name: &str, args: &[&str]) -> Option<Op> {
    let vhost = |n: &str| VhostName::parse(n).unwrap();
    Some(match (name, args) {
        ("form", nodes) => Op::System(SystemOp::FormCluster {
            nodes: nodes.iter().map(|n| node_record(number(n), number(n))).collect(),
        }),
        ("register", [node, incarnation]) => {
            Op::System(SystemOp::RegisterNode { node: node_record(number(node), number(incarnation)) })
        }
        ("create-vhost", [n]) => {
            Op::System(SystemOp::CreateVhost { vhost: vhost(n), silent_nodes: Vec::new() })
        }
        ("delete-vhost", [n, id, revision]) => {
            let id = VhostId::new(number(id));
            Op::System(SystemOp::DeleteVhost { vhost: vhost(n), id, revision: number(revision) })
        }
        ("close-vhost", [revision]) => Op::Vhost(VhostOp::Close { revision: number(revision) }),
        ("open-vhost", [revision]) => Op::Vhost(VhostOp::Open { revision: number(revision) }),
        _ => return None,
    })
}

fn parse_verdict(name: &str) -> Verdict {
    match name {
        "ack" => Verdict::Ack,
        "nack" => Verdict::Nack,
        "release" => Verdict::Release,
        "extend" => Verdict::Extend,
        "reject" => Verdict::Reject,
        _ => panic!("not a verdict: {name:?}"),
    }
}

fn settlements(verdict: Verdict, ranges: &[&str]) -> Vec<Settlement> {
    ranges.iter().map(|range| settlement(range, verdict)).collect()
}

/// Parses `FIRST-LAST@ATTEMPT` or `POSITION@ATTEMPT`. The attempt defaults to 1. `:FAILURE` may follow.
fn settlement(range: &str, verdict: Verdict) -> Settlement {
    let (range, failure) = range.split_once(':').unwrap_or((range, ""));
    let (range, attempt) = range.split_once('@').unwrap_or((range, "1"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    Settlement {
        first: number(first),
        last: number(last),
        attempt: number_u32(attempt),
        verdict,
        failure: failure.parse().ok(),
    }
}

/// Parses ranges of the form `FIRST-LAST` or `NUMBER`. An empty list selects all dead letters.
fn dead_letters(ranges: &[&str]) -> Vec<DeadLetterRange> {
    let range = |range: &&str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        DeadLetterRange { first: number(first), last: number(last) }
    };
    if ranges.is_empty() { vec![DeadLetterRange::ALL] } else { ranges.iter().map(range).collect() }
}

/// The settings that `options` name. An option with a leading `!` resets its setting.
fn named_settings(options: &[&str], settings: impl Fn(&[&str]) -> Settings) -> Settings {
    let names: Vec<&str> = options.iter().map(|option| option.trim_start_matches('!')).collect();
    let wanted = settings(options);
    let [set, reset] = [&[][..], &names].map(|other| settings(other).changes_to(&wanted));
    annotations::parse(
        set.iter().chain(reset.iter()).map(|(key, value)| (key, value.clone())).collect(),
        options,
    )
}

fn mode(options: &[&str]) -> ConfigureMode {
    match options.last() {
        Some(&"yes") => ConfigureMode::AllowDeletion,
        Some(&"dry-run") => ConfigureMode::DryRun,
        _ => ConfigureMode::KeepMessages,
    }
}

fn topic_config(options: &[&str]) -> TopicConfig {
    TopicConfig {
        retention_age: number_option(options, "age").map(Duration::from_millis),
        retention_bytes: number_option(options, "bytes"),
        alternate_topic: text_option(options, "alternate").map(topic),
        compacted: options.contains(&"compacted"),
        message_id_window: number_option(options, "window").map(Duration::from_millis),
        routing: match options {
            _ if options.contains(&"by-name") => Routing::Name,
            _ if options.contains(&"by-hash") => Routing::Hash,
            _ => Routing::Filters,
        },
        delete_when_unused: options.contains(&"delete-when-unused"),
        ..TopicConfig::default()
    }
}

fn queue_config(options: &[&str]) -> QueueConfig {
    let default = QueueConfig::default();
    QueueConfig {
        consumer_timeout: match text_option(options, "lease") {
            None => default.consumer_timeout,
            Some("none") => None,
            Some(ms) => Some(Duration::from_millis(number(ms))),
        },
        max_attempts: number_option(options, "attempts").map(|n| u32::try_from(n).unwrap()),
        backoff: text_option(options, "backoff").map_or(Backoff::None, backoff),
        dead_letter_topic: text_option(options, "dead").map(topic),
        dead_letter_routing_key: text_option(options, "dead-routing-key")
            .map(|routing_key| RoutingKey::parse(routing_key).unwrap()),
        ttl: number_option(options, "ttl").map(Duration::from_millis),
        dead_letters: DeadLetterLimits {
            age: number_option(options, "dead-letters-age")
                .map_or(default.dead_letters.age, Duration::from_millis),
            messages_max: number_option(options, "dead-letters-max")
                .unwrap_or(default.dead_letters.messages_max),
            bytes_max: number_option(options, "dead-letters-bytes").unwrap_or(default.dead_letters.bytes_max),
        },
        dead_letter_at_least_once: !options.contains(&"at-most-once"),
        backlog: BacklogLimit {
            messages_max: number_option(options, "messages-max"),
            bytes_max: number_option(options, "bytes-max"),
            when_full: if options.contains(&"drop-oldest") {
                WhenFull::DropOldest
            } else {
                WhenFull::RejectPublish
            },
        },
        priority_max: number_option(options, "priority-max").map_or(0, |max| u8::try_from(max).unwrap()),
        kind: options.iter().find_map(|o| kind(o)).unwrap_or_default(),
        lifetime: lifetime::parse(options),
        ..QueueConfig::default()
    }
}

/// Parses `fixed:MS`, `linear:STEP_MS:MAX_MS` or `exponential:FIRST_MS:MAX_MS`.
fn backoff(text: &str) -> Backoff {
    let ms = |word: &str| Duration::from_millis(number(word));
    match text.split(':').collect::<Vec<_>>()[..] {
        ["fixed", delay] => Backoff::Fixed { delay: ms(delay) },
        ["linear", step, max] => Backoff::Linear { step: ms(step), max: ms(max) },
        ["exponential", first, max] => Backoff::Exponential { first: ms(first), max: ms(max) },
        _ => panic!("not a backoff: {text:?}"),
    }
}

fn start(options: &[&str]) -> Start {
    let time = number_option(options, "time").map(|ms| Start::Time(Millis::new(ms)));
    number_option(options, "start").map(Start::Offset).or(time).unwrap_or_default()
}

fn seek_to(word: &str) -> Start {
    match word.split_once('=') {
        None => Start::Latest,
        Some(("offset", offset)) => Start::Offset(number(offset)),
        Some(("time", ms)) => Start::Time(Millis::new(number(ms))),
        _ => panic!("not a seek target: {word:?}"),
    }
}

/// Parses `OFFSET[*COUNT][|OPTION]…`.
fn parse_match(word: &str) -> Match {
    let (offset, count, options) = parse_run(word);
    Match { offset: number(offset), count: u64::from(count), options }
}

fn kind(word: &str) -> Option<QueueKind> {
    match word {
        "shared" => Some(QueueKind::Shared),
        "failover" => Some(QueueKind::Failover),
        "key-ordered" => Some(QueueKind::KeyOrdered),
        _ => None,
    }
}

fn priority(options: &[&str]) -> i32 {
    options.iter().find_map(|o| o.strip_prefix("priority=")).map_or(0, |n| n.parse().unwrap())
}

fn identity(options: &[&str]) -> Option<ConsumerIdentity> {
    let identity = u8::try_from(number_option(options, "identity").unwrap_or(0)).unwrap();
    common::identity(identity, number_option(options, "epoch").unwrap_or(0))
}

pub(super) fn number_option(options: &[&str], name: &str) -> Option<u64> {
    text_option(options, name).map(number)
}

fn text_option<'a>(options: &[&'a str], name: &str) -> Option<&'a str> {
    options.iter().find_map(|o| o.strip_prefix(name)?.strip_prefix('='))
}

fn number(word: &str) -> u64 {
    if word == "max" { u64::MAX } else { word.parse().unwrap_or_else(|_| panic!("not a number: {word:?}")) }
}

fn number_u32(word: &str) -> u32 {
    u32::try_from(number(word)).unwrap()
}
