//! Tests of the dead letters that a subscription retains.

use crate::common::{Driver, bind_from, selector, sub, topic};
use quorate_machine::{Op, SeekTo, Start, Verdict};

#[test]
fn seek_removes_dead_letters_of_messages_that_were_routed_twice() {
    let (mut driver, session) = Driver::shard();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");
    driver.publish(session, "t", &[("a", 5)]);
    driver.run_ok(session, Op::Unbind { topic: topic("t"), subscription: sub("s"), selector: selector("#") });
    driver.run_ok(session, bind_from("t", "s", &["#"], Start::Offset(0)));
    // Offsets 0 to 4 are now at positions 0 to 4, and again at positions 5 to 9.
    let (consumer, _) = driver.attach(session, 1, "s", 10);
    driver.settle(consumer, 0, 4, 1, Verdict::Reject);
    driver.settle(consumer, 6, 6, 1, Verdict::Reject);
    assert_eq!(driver.subscription("s").counters.dead, 6);
    driver.run_ok(session, Op::Seek { subscription: sub("s"), to: SeekTo::Start(Start::Offset(3)) });
    assert_eq!(driver.subscription("s").counters.dead, 4, "offsets 3 and 4 are delivered again");
    driver.check();
}
