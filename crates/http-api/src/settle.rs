//! Settles pulled messages and publishes others, all in one commit.

use crate::lease::Lease;
use crate::message::Outgoing;
use crate::parameters::{Parameters, must_be};
use crate::problem::{Reply, ok};
use crate::publish;
use quorate_broker::definitions::fields::{decode_json, estimate_parsed_bytes};
use quorate_broker::{EncodedPublish, RequestBody, VhostClient};
use quorate_machine::{Commit, CommitSettle, ConsumerToken, Settlement, Verdict, VhostOp};
use quorate_types::{FailureText, Limits, QueueName, Refusal};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The largest body. JSON takes several times its size in memory.
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;

const DELAY_MS_MAX: u64 = Limits::NACK_DELAY_MAX.as_secs() * 1_000;

/// The body of a settle.
#[derive(Debug)]
pub(crate) struct SettleRequest {
    /// By the pull that has leased the messages.
    pub(crate) settlements: BTreeMap<ConsumerToken, Vec<Settlement>>,
    pub(crate) messages: Vec<Outgoing>,
}

pub(crate) async fn settle(
    vhost: &Arc<VhostClient>,
    queue: QueueName,
    query: Option<&str>,
    mut body: RequestBody,
) -> Reply {
    // The text, its parsed strings, and the encoded messages.
    body.memory.set(3 * body.bytes.len() + estimate_parsed_bytes(&body.bytes));

    let request = Parameters::of_query(query)
        .and_then(Parameters::finish)
        .and_then(|()| SettleRequest::decode(&body.bytes));
    let receipts = match request {
        // A worker may settle the result of an empty pull.
        Ok(request) if request.settlements.is_empty() && request.messages.is_empty() => Vec::new(),
        Ok(request) => publish::submit(vhost, request.into_commit(vhost, &queue).await).await?,
        Err(refusal) => publish::submit(vhost, Err(refusal)).await?,
    };

    Ok(ok(&json!({ "published": receipts })))
}

impl SettleRequest {
    pub(crate) fn decode(body: &[u8]) -> Result<Self, Refusal> {
        let mut fields = Parameters::of_object("the body", decode_json(body)?)?;
        let failure = fields.text("failure")?.as_deref().and_then(FailureText::sanitize);
        let delay_ms = fields.number("delay_ms", 0..=DELAY_MS_MAX)?.and_then(|ms| u32::try_from(ms).ok());
        let nack = delay_ms.map_or(Verdict::Nack, |delay_ms| Verdict::NackAfter { delay_ms });

        // Nacks are last, because a nack revokes the later leases of its key.
        let mut settlements = BTreeMap::<_, Vec<_>>::new();
        for (name, verdict) in [("ack", Verdict::Ack), ("reject", Verdict::Reject), ("nack", nack)] {
            for item in fields.list(name)? {
                let Lease { token, position, attempt } = item
                    .as_str()
                    .and_then(Lease::decode)
                    .ok_or_else(|| must_be(name, "a list of leases that a pull has returned"))?;

                let failure = failure.clone().filter(|_| verdict != Verdict::Ack);
                let settlement = Settlement { first: position, last: position, attempt, verdict, failure };
                settlements.entry(token).or_default().push(settlement);
            }
        }

        let messages =
            fields.list("publish")?.into_iter().map(Outgoing::from_json).collect::<Result<_, _>>()?;
        fields.finish()?;
        Ok(Self { settlements, messages })
    }

    async fn into_commit(self, vhost: &VhostClient, queue: &QueueName) -> Result<EncodedPublish, Refusal> {
        let (publishes, payloads) = publish::encode(vhost, self.messages).await?;
        let settles = self
            .settlements
            .into_iter()
            .map(|(token, settlements)| CommitSettle { queue: queue.clone(), token, epoch: 0, settlements })
            .collect();

        let op = VhostOp::Commit(Box::new(Commit { settles, publishes, must_store: false }));
        Ok(EncodedPublish { op, payloads, refused: BTreeMap::new() })
    }
}
