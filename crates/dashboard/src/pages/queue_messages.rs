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
pub(super) struct Messages {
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
        visit.require(Consume, queue.name())?;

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
            Self::list(visit, options).await
        } else {
            Self::search(visit, options).await
        }
    }

    async fn list(visit: &Visit, options: PeekOptions) -> Result<Self, Failure> {
        let page = visit.client.peek(visit.name(), options).await?;

        let mut names = ClientNames::default();
        if page.messages.iter().any(|peeked| matches!(peeked.state, PeekedState::Leased { .. })) {
            names.look_up(&visit.client, visit.name()).await;
        }

        Ok(Self {
            rows: page.messages.iter().map(|peeked| Row::new(visit, peeked, &names)).collect(),
            searched: None,
            next: page.next_position.map(|position| url_from(visit, position)),
        })
    }

    async fn search(visit: &Visit, options: PeekOptions) -> Result<Self, Failure> {
        let search = Search::of(&visit.params);
        let mut names = ClientNames::default();
        names.look_up(&visit.client, visit.name()).await;

        let mut rows = Vec::new();
        let mut searched = 0;
        let next_position = scan(&visit.client, visit.name(), options, |peeked| {
            searched += 1;
            if search.matches(&peeked.stored.message, &peeked.state) {
                rows.push(Row::new(visit, &peeked, &names));
            }
            if rows.len() < MATCHES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .await?;

        let next = next_position.map(|position| url_from(visit, position));
        Ok(Self { rows, searched: Some(searched), next })
    }
}

fn url_from(visit: &Visit, position: u64) -> Url {
    visit.url.clone().with("position", position)
}

impl Row {
    fn new(visit: &Visit, peeked: &PeekedMessage, names: &ClientNames) -> Self {
        Self {
            id: format!("position-{}", peeked.position),
            message: MessageRow::new(visit, &peeked.topic, &peeked.stored),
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
