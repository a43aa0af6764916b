//! Keeps changing a policy of the delay queue while it is in use. Its messages must still arrive exactly once.

use super::DELAY;
use crate::rng::Rng;
use crate::workload::{Phase, Shared};
use quorate_client::v1;
use quorate_types::simulation::reached;
use serde_json::json;
use std::rc::Rc;

pub(super) async fn run(shared: Rc<Shared>, mut rng: Rng) {
    let Some(client) = shared.client(&mut rng, None) else { return };

    while shared.phase.get() == Phase::Faults {
        let definition = if rng.percent(50) {
            json!({ "message-ttl": rng.between(0, 200) })
        } else {
            json!({ "max-length": rng.between(1, 5) })
        };
        let policy = json!({ "vhost": "/", "name": "delay", "pattern": DELAY, "definition": definition });
        let file = json!({ "policies": [policy] }).to_string().into();

        let request = v1::ImportDefinitionsRequest { file, allow_deletion: true, ..Default::default() };
        if client.import_definitions(request).await.is_ok()
            && let Ok(description) = client.describe_queue(DELAY).await
            && !description.policies.is_empty()
        {
            reached("AMQP policy applied to a queue");
        }

        shared.pause(rng.ms(500, 3_000)).await;
    }
}
