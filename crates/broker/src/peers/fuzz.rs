//! Fuzz target for the operations of other nodes: see docs/development/fuzzing.md.

use super::forward::check_forwarded;
use bytes::Bytes;
use quorate_fuzz::{Source, run};
use quorate_machine::{Envelope, Publish, Publishes, VhostOp, block, entry};

fn publish(source: &mut Source<'_>) -> Option<(Publish, Bytes)> {
    let mut publish: Publish = source.any().ok()?;
    let bodies: Vec<Vec<u8>> = (0..source.below(4)).map(|_| source.bytes(9)).collect();
    let fragment = block::fragment(&bodies);
    publish.fragment_bytes = u32::try_from(fragment.len()).ok()?;
    if let Some(run) = publish.runs.first_mut() {
        run.count = u32::try_from(bodies.len()).ok()?;
    }
    Some((publish, fragment))
}

/// Fuzzes an operation that another node forwards, together with its payloads.
#[test]
fn fuzz_forwarded() {
    run!(|source, seen| {
        let Ok(mut envelope) = source.any::<Envelope>() else { return };
        let mut fragment = Vec::new();
        if source.boolean() {
            let Some(all) = (0..=source.below(3)).map(|_| publish(source)).collect::<Option<Vec<_>>>() else {
                return;
            };
            fragment = all.iter().flat_map(|(_, fragment)| fragment.to_vec()).collect();
            envelope.op = quorate_machine::Op::Vhost(VhostOp::Publish(Publishes::new(
                all.iter().map(|(publish, _)| publish),
            )));
        }
        seen.count_valid();
        let mut bytes = entry::encode_envelope(&envelope).to_vec();
        match source.byte() % 4 {
            0 => source.damage(&mut bytes),
            1 => source.damage(&mut fragment),
            _ => {}
        }
        let Ok(envelope) = entry::decode_envelope(&bytes) else {
            return seen.count_damaged(false);
        };
        let fragment = Bytes::from(fragment);
        let checked = check_forwarded(&envelope, &fragment);
        seen.count_damaged(checked.is_ok());
        if checked.is_ok() {
            assert_eq!(envelope.op.fragment_bytes(), fragment.len() as u64);
        }
    });
}
