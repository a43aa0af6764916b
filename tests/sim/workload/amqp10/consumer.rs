//! The consumers of AMQP 1.0. On [`WORK`], they keep raising and lowering their credit. The *drainer* is the only consumer of
//! [`DRAINED`], and receives its messages only through drains.

use super::connection::Connection;
use super::receiver::{Received, Receiver};
use super::{DRAINED, WORK};
use crate::rng::Rng;
use crate::workload::amqp::POLL_INTERVAL;
use crate::workload::amqp::connection::Interruption;
use crate::workload::{Phase, Shared};
use quorate_types::simulation::reached;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// Large enough to clear any backlog in time.
pub(super) const RECOVERY_CREDIT: u32 = 200;

/// The length of one wait of a consumer that has no deadline.
const WAIT: Duration = Duration::from_secs(1);

/// Consumes [`WORK`]. After the fault phase, the link keeps `final_credit`.
pub(super) async fn run(shared: Rc<Shared>, final_credit: u32, mut rng: Rng) {
    loop {
        Connection::run(&shared, "consumer", &mut rng, async |connection, rng| {
            consume(&shared, connection, final_credit, rng).await
        })
        .await;
    }
}

pub(super) async fn run_drainer(shared: Rc<Shared>, mut rng: Rng) {
    loop {
        Connection::run(&shared, "drainer", &mut rng, async |connection, rng| {
            keep_draining(&shared, connection, rng).await
        })
        .await;
    }
}

async fn consume(
    shared: &Shared,
    connection: &mut Connection,
    final_credit: u32,
    rng: &mut Rng,
) -> Result<(), Interruption> {
    connection.set_up_work(shared).await?;
    let mut receiver = Receiver::attach(shared, connection, WORK).await?;

    while shared.phase.get() == Phase::Faults {
        let credit = rng.pick(&[1, 10, 100]).unwrap_or(1);
        receive_with_credit(&mut receiver, credit, rng.ms(100, 1_500), rng).await?;

        receiver.lower_credit(rng.pick(&[0, 0, 1, 3]).unwrap_or(0)).await?;
        receiver.receive_for(rng.ms(0, 1_500), rng).await?;

        match rng.below(10) {
            0 => return Ok(()),
            1 => return receiver.detach().await,
            _ => receiver.accept_held(),
        }
    }

    receive_with_credit(&mut receiver, RECOVERY_CREDIT, rng.ms(0, 300), rng).await?;
    receiver.lower_credit(final_credit).await?;
    loop {
        receive_with_credit(&mut receiver, final_credit, WAIT, rng).await?;
    }
}

/// Grants `credit`, and renews it when half of it is used, as real clients do.
async fn receive_with_credit(
    receiver: &mut Receiver<'_>,
    credit: u32,
    time: Duration,
    rng: &mut Rng,
) -> Result<(), Interruption> {
    let deadline = Instant::now() + time;
    let mut used = 0;
    receiver.grant(credit);

    while receiver.receive(deadline, rng).await?.is_some() {
        used += 1;
        if used > credit / 2 {
            used = 0;
            receiver.grant(credit);
        }
    }
    Ok(())
}

async fn keep_draining(
    shared: &Shared,
    connection: &mut Connection,
    rng: &mut Rng,
) -> Result<(), Interruption> {
    connection.set_up_drained(shared).await?;

    // The link of a lost connection can still take messages, until its node notices the loss.
    while connection.count_consumers(DRAINED).await? > 0 {
        shared.pause(POLL_INTERVAL).await;
    }
    let mut receiver = Receiver::attach(shared, connection, DRAINED).await?;

    loop {
        drain(shared, &mut receiver, rng).await?;

        let has_faults = shared.phase.get() == Phase::Faults;
        if has_faults && rng.percent(3) {
            return Ok(());
        }
        receiver.accept_held();

        // A long pause fills the queue. A drain right after a confirm can reach a node that does not have the message yet.
        let is_eager = has_faults && rng.percent(95);
        tokio::select! {
            biased;
            () = shared.message_to_drain.notified(), if is_eager => {}
            result = receiver.receive_for(rng.ms(300, 1_000), rng) => result?,
        }
    }
}

/// Drains once. Unless the credit runs out, every message that was confirmed before the drain must have arrived at its end.
async fn drain(shared: &Shared, receiver: &mut Receiver<'_>, rng: &mut Rng) -> Result<(), Interruption> {
    let awaited = shared.oracle.borrow().undelivered_messages(DRAINED);
    let mut credit = rng.pick(&[2, RECOVERY_CREDIT, RECOVERY_CREDIT]).unwrap_or(RECOVERY_CREDIT);
    receiver.drain(credit);

    loop {
        match receiver.receive(Instant::now() + WAIT, rng).await? {
            Some(Received::Message) => credit = credit.saturating_sub(1),
            Some(Received::EndOfDrain) => break,
            None => {}
        }
    }

    if credit == 0 {
        reached("AMQP 1.0 drain used all its credit");
    } else {
        shared.oracle.borrow_mut().record_drain(DRAINED, &awaited);
    }
    Ok(())
}
