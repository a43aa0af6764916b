//! The unsettled messages of a queue, oldest first, and the search among them.

use super::message_row::MessageRow;
use crate::view::{UNKNOWN, Url};
use crate::visit::{Failure, Search, Visit, scan};
use quorate_client::{ClientNames, PeekOptions, PeekedMessage, PeekedState, v1};
use quorate_types::Permission::Consume;
use std::ops::ControlFlow;

/// The list is short, because it is read again every second.
const ROWS_MAX: u32 = 10;
/// A search runs only once, and stops after this many matches.
const MATCHES_MAX: usize = 50;

/// One page of messages.
#[derive(Default)]
pub(super) struct Messages {
    /// The listed shard. A search covers all shards in turn.
    pub(super) shard: u32,
    pub(super) rows: Vec<Row>,
    /// The number of messages that a search has read. `None` without a search.
    pub(super) searched: Option<u64>,
    pub(super) next: Option<Url>,
}

pub(super) struct Row {
    /// Identifies the row from one update of the page to the next.
    pub(super) id: String,
    pub(super) message: MessageRow,
    pub(super) state: String,
    pub(super) age: String,
    pub(super) attempts: u32,
}

impl Messages {
    pub(super) async fn load(visit: &Visit, queue: &v1::Queue) -> Result<Self, Failure> {
        visit.require(Consume, &queue.name)?;

        let options = PeekOptions {
            position: visit.params.number("position").unwrap_or_default(),
            limit: ROWS_MAX,
            states: (visit.params.get("state") == "ready")
                .then_some(v1::PeekState::Ready)
                .into_iter()
                .collect(),
            linearizable: false,
        };

        if Search::of(&visit.params).is_empty() {
            Self::list(visit, queue, options).await
        } else {
            Self::search(visit, options).await
        }
    }

    /// Lists one shard: by default the one with the oldest message.
    async fn list(visit: &Visit, queue: &v1::Queue, options: PeekOptions) -> Result<Self, Failure> {
        let oldest = queue.shards.iter().min_by_key(|part| part.oldest_stored_ms.unwrap_or(u64::MAX));
        let shard = visit.params.number("shard").or(oldest.map(|part| part.shard)).unwrap_or_default();
        let page = visit.client.on_shard(shard).peek(&queue.name, options).await?;

        let mut names = ClientNames::default();
        if page.messages.iter().any(|peeked| matches!(peeked.state, PeekedState::Leased { .. })) {
            names.look_up(&visit.client, &queue.name, shard).await;
        }

        Ok(Self {
            shard,
            rows: page.messages.iter().map(|peeked| Row::new(visit, shard, peeked, &names)).collect(),
            searched: None,
            next: page.next_position.map(|position| url_from(visit, shard, position)),
        })
    }

    async fn search(visit: &Visit, mut options: PeekOptions) -> Result<Self, Failure> {
        let search = Search::of(&visit.params);
        let shards = visit.params.number("shard").unwrap_or(0)..visit.shards();
        let mut found = Self::default();
        let mut searched = 0;

        for shard in shards.clone() {
            let client = visit.client.on_shard(shard);
            let mut names = ClientNames::default();
            names.look_up(&client, visit.name(), shard).await;

            let next_position = scan(&client, visit.name(), options.clone(), shards.len(), |peeked| {
                searched += 1;
                if search.matches(&peeked.stored.message, &peeked.state) {
                    found.rows.push(Row::new(visit, shard, &peeked, &names));
                }
                if found.rows.len() < MATCHES_MAX {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })
            .await?;

            if let Some(position) = next_position {
                found.next = Some(url_from(visit, shard, position));
                break;
            }
            options.position = 0;
        }

        Ok(Self { searched: Some(searched), ..found })
    }
}

fn url_from(visit: &Visit, shard: u32, position: u64) -> Url {
    visit.url.clone().with("position", position).with_all("shard", visit.named_shard(shard))
}

impl Row {
    fn new(visit: &Visit, shard: u32, peeked: &PeekedMessage, names: &ClientNames) -> Self {
        Self {
            id: format!("position-{shard}-{}", peeked.position),
            message: MessageRow::new(visit, &peeked.topic, shard, &peeked.stored),
            state: match &peeked.state {
                PeekedState::Leased { consumer, .. } => {
                    format!("unacked, held by {}", names.describe(consumer))
                }
                PeekedState::Delayed { until } => format!("delayed until {}", visit.now().time(until.get())),
                PeekedState::Ready => "ready".to_owned(),
                PeekedState::Dead { .. } | PeekedState::Unknown => UNKNOWN.to_owned(),
            },
            age: visit.now().age(peeked.stored.timestamp.get()),
            attempts: peeked.attempts,
        }
    }
}
