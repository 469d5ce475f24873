//! Fuzzes the state machine from fixed seeds.

use crate::exercise;
use crate::peer::{Peer, addressed, credit, drain, message, queue_request, receiver, sender};
use warren_test_support::Rng;

#[test]
fn random_scripts_keep_the_invariants() {
    let (mut accepted, mut delivered) = (0, 0);
    for seed in 0..400 {
        let mut rng = Rng::new(seed);
        let data: Vec<u8> = (0..rng.below(4000)).map(|_| rng.byte()).collect();
        let peer = std::panic::catch_unwind(|| exercise::script(&data));
        let monitor = peer.unwrap_or_else(|_| panic!("seed {seed}")).monitor;
        accepted += monitor.accepted.len();
        delivered += monitor.messages.len();
    }
    assert!(
        accepted > 2000 && delivered > 2000,
        "{accepted} and {delivered} messages"
    );
}

#[test]
fn damaged_conversation_leaves_nothing_behind() {
    let (mut client, mut rng) = (Peer::connected(), Rng::new(1));
    let payload = message(&addressed("/queues/q", ""), b"body");
    client.send_part(0, &payload[..9]).send(0, &payload[9..]);
    client
        .attach(receiver(2, ""))
        .flow(drain(2, 3))
        .accept(0, 5);
    client
        .attach_paired(sender(3, "/management"))
        .attach_paired(receiver(4, "/management"));
    client.flow(credit(4, 1)).send(3, &queue_request("q"));
    client.detach(1).end().begin().close();
    (0..3000).for_each(|_| exercise::raw_input(&rng.mutate(&client.input)));
}
