//! Tests of the quotas that the system group stores.

use crate::common::{self, Driver};
use quorate_machine::{Answer, Effect, Op, Quota, QuotaTarget, SystemOp};
use quorate_types::{GroupId, Reason, VhostName};

fn vhost(name: &str) -> QuotaTarget {
    QuotaTarget::Vhost(VhostName::parse(name).unwrap())
}

fn messages(per_second: u64) -> Quota {
    Quota { messages_per_second: Some(per_second), ..Quota::default() }
}

fn try_put(driver: &mut Driver, target: QuotaTarget, quota: Quota) -> Option<Reason> {
    common::reason(&driver.run_leader(SystemOp::PutQuota { target, quota }).0)
}

#[test]
fn quota_can_be_replaced_and_deleted_and_survives_a_restart() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    let user = QuotaTarget::User("anna".to_owned());
    assert_eq!(try_put(&mut driver, vhost("shop"), messages(10)), None);
    assert_eq!(try_put(&mut driver, user.clone(), messages(5)), None);
    assert_eq!(try_put(&mut driver, vhost("shop"), messages(20)), None);
    let quotas =
        |driver: &Driver| driver.reloaded().system().unwrap().quotas().into_iter().collect::<Vec<_>>();
    assert_eq!(quotas(&driver), [(vhost("shop"), messages(20)), (user.clone(), messages(5))]);
    // Deleting is idempotent, and the row number of a deleted quota is reused.
    for _ in 0..2 {
        assert!(driver.run_leader(SystemOp::DeleteQuota { target: vhost("shop") }).0.is_ok());
    }
    assert_eq!(quotas(&driver), [(user, messages(5))]);
    assert_eq!(try_put(&mut driver, vhost("a"), messages(1)), None);
    assert_eq!(quotas(&driver).len(), 2);
}

#[test]
fn invalid_quotas_and_quotas_beyond_the_limit_are_refused() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    let mut try_put = |of, quota| try_put(&mut driver, of, quota);
    assert_eq!(try_put(vhost("a"), Quota::default()), Some(Reason::InvalidArgument));
    assert_eq!(try_put(vhost("a"), messages(0)), Some(Reason::InvalidArgument));
    assert_eq!(try_put(QuotaTarget::User(String::new()), messages(1)), Some(Reason::InvalidArgument));
    assert_eq!(try_put(QuotaTarget::User("x".repeat(256)), messages(1)), Some(Reason::InvalidArgument));
    for number in 0..Quota::COUNT_MAX {
        assert_eq!(try_put(vhost(&format!("n{number}")), messages(1)), None);
    }
    assert_eq!(try_put(vhost("more"), messages(1)), Some(Reason::LimitReached));
    assert_eq!(try_put(vhost("n7"), messages(2)), None, "replacing a quota works at the limit");
}

#[test]
fn quota_changes_notify_nodes() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    let target = vhost("shop");
    for op in [
        Op::System(SystemOp::PutQuota { target: target.clone(), quota: messages(1) }),
        Op::System(SystemOp::DeleteQuota { target: target.clone() }),
    ] {
        assert_eq!(driver.run_leader(op), (Ok(Answer::Done), vec![Effect::PlacementChanged]));
    }
    assert_eq!(
        driver.run_leader(SystemOp::DeleteQuota { target }),
        (Ok(Answer::Done), vec![]),
        "already deleted"
    );
}
