//! Tests of rate and stream quotas.

use super::*;
use tokio::time::advance;

fn shop() -> QuotaTarget {
    QuotaTarget::Vhost(VhostName::parse("shop").unwrap())
}

fn anna() -> QuotaTarget {
    QuotaTarget::User("anna".to_owned())
}

fn rates(messages: Option<u64>, bytes: Option<u64>) -> Quota {
    Quota { messages_per_second: messages, bytes_per_second: bytes, streams_max: None }
}

/// Returns the milliseconds until a refused publish may be retried, or 0 if the publish was accepted.
fn wait(outcome: Result<(), Exceeded>) -> u128 {
    outcome.map_or_else(|exceeded| exceeded.wait.as_millis(), |()| 0)
}

#[tokio::test(start_paused = true)]
async fn tightest_quota_applies_and_refused_publish_is_not_charged() {
    let quotas = Quotas::default();
    let both = [shop(), anna()];
    assert_eq!(quotas.charge_publish(&both, u64::MAX, u64::MAX), Ok(()), "no limit without quotas");
    quotas.set([(shop(), rates(Some(10), None)), (anna(), rates(None, Some(1_000)))].into());
    // A publish may overdraw a quota. Later publishes are refused until the excess has been paid off.
    assert_eq!(wait(quotas.charge_publish(&both, 1, 3_000)), 0);
    let exceeded = quotas.charge_publish(&both, 1, 1).unwrap_err();
    assert_eq!((exceeded.wait.as_millis(), exceeded.refusal.reason), (2_000, Reason::QuotaExceeded));
    assert!(exceeded.refusal.message.contains("user anna may publish 1000 bytes a second"), "{exceeded:?}");
    // Another user of the virtual host can use the rest of the virtual host's quota.
    assert_eq!(wait(quotas.charge_publish(&[shop()], 19, 1)), 0);
    assert_eq!(wait(quotas.charge_publish(&[shop()], 1, 1)), 1_000);
    advance(Duration::from_millis(2_000)).await;
    assert_eq!(wait(quotas.charge_publish(&both, 1, 1)), 0);
}

#[tokio::test(start_paused = true)]
async fn changed_quota_keeps_its_usage() {
    let quotas = Quotas::default();
    quotas.set([(shop(), rates(Some(1), None))].into());
    assert_eq!(wait(quotas.charge_publish(&[shop()], 11, 0)), 0);
    assert_eq!(wait(quotas.charge_publish(&[shop()], 1, 0)), 10_000);
    quotas.set([(shop(), rates(Some(1), Some(1))), (anna(), rates(Some(1), None))].into());
    assert_eq!(wait(quotas.charge_publish(&[shop()], 1, 0)), 10_000);
    quotas.set(BTreeMap::new());
    assert_eq!(wait(quotas.charge_publish(&[shop()], 1, 0)), 0);
}

#[tokio::test(start_paused = true)]
async fn waiting_publish_continues_when_its_quota_is_deleted_or_raised() {
    let deleted = BTreeMap::new();
    let raised = BTreeMap::from([(shop(), rates(Some(1_000), None))]);

    for new_quotas in [deleted, raised] {
        let quotas = Quotas::default();
        let keys = [shop()];
        quotas.set([(shop(), rates(Some(1), None))].into());
        quotas.charge_publish(&keys, 100, 0).unwrap();

        let started_at = Instant::now();
        let deadline = started_at + Duration::from_secs(1_000);
        let cancel = CancellationToken::new();
        let waiting = quotas.wait_and_charge_publish(&keys, 1, 0, deadline, &cancel);
        let changing = async {
            advance(Duration::from_secs(1)).await;
            quotas.set(new_quotas);
        };

        assert_eq!(tokio::join!(waiting, changing).0, Ok(()));
        assert_eq!(started_at.elapsed(), Duration::from_secs(1));
    }
}

#[test]
fn stream_above_limit_is_refused_until_another_ends() {
    let quotas = Quotas::default();
    let before = quotas.open_stream(vec![shop()]).unwrap();
    quotas.set([(shop(), Quota { streams_max: Some(2), ..Quota::default() })].into());
    let second = quotas.open_stream(vec![shop(), anna()]).unwrap();
    let refused = quotas.open_stream(vec![shop()]).unwrap_err();
    assert_eq!(refused.reason, Reason::QuotaExceeded);
    assert!(refused.message.contains("virtual host shop has 2 streams"), "{refused}");
    drop(before);
    let third = quotas.open_stream(vec![shop()]).unwrap();
    drop((second, third));
    assert!(quotas.inner.state.lock().streams.is_empty());
}
