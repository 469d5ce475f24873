//! The trial of `x-expires`: a queue never goes early after its last use, and in calm not late.
//!
//! A mandatory publish is no use of a queue, and its return tells that the queue is gone.

use super::{Outcome, POLL, Trial, WAIT, WAIT_MS};
use crate::invariants::Deadline;
use crate::workloads::Worker;
use std::time::Duration;
use warren_protocol::OwnedTable;

const EVENT: &str = "the queue's end";

pub(super) async fn expire(trial: &Trial, worker: &mut Worker) -> Outcome {
    let (queue, oracle) = (&trial.queue, &trial.oracle);
    let used = |asked| Deadline {
        asked,
        answered: Some(oracle.now()),
        span: WAIT,
    };
    let (arguments, asked) = (
        OwnedTable::from_iter([("x-expires", WAIT_MS)]),
        oracle.now(),
    );
    let mut client = trial.client(worker, &arguments).await?;
    let mut deadline = used(asked);
    for _ in 0..worker.below(3) {
        // Half of the uses race with the deletion.
        let race =
            WAIT - Duration::from_millis(20) + Duration::from_millis(worker.below(40) as u64);
        client.next_event(*worker.pick(&[WAIT / 2, race])).await?;
        let asked = oracle.now();
        if worker.chance(0.5) {
            client.declare_with(queue, &arguments).await?;
        } else if let Err(failure) = client.get(queue, false).await {
            if failure.is_not_found() {
                trial.judge(deadline.came(EVENT, oracle.now()));
            }
            return Err(failure);
        }
        deadline = used(asked);
    }
    // A publish makes a new leader open the queue, which has to expire without that as well.
    let pause = *worker.pick(&[2 * POLL, WAIT + Deadline::LATE_MAX + POLL]);
    loop {
        client.next_event(pause).await?;
        let asked = oracle.now();
        let (is_gone, _) = client.publish_and_wait("", queue).await?;
        if is_gone {
            trial.judge(deadline.came(EVENT, oracle.now()));
            return client.close().await;
        }
        trial.judge(deadline.had_not_come(EVENT, asked));
    }
}
