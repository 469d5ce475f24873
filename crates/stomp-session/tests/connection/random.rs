//! Fuzzes the parser and the state machine from fixed seeds.

use crate::exercise;
use warren_test_support::Rng;

#[test]
fn random_scripts_publish_in_order_and_get_every_receipt() {
    let (mut published, mut settled) = (0, 0);
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let data: Vec<u8> = (0..rng.below(1500)).map(|_| rng.byte()).collect();
        let peer = std::panic::catch_unwind(|| exercise::script(&data));
        let host = peer.unwrap_or_else(|_| panic!("seed {seed}")).host;
        published += host.published.len();
        settled += host
            .calls
            .iter()
            .filter(|call| call.starts_with("Accept"))
            .count();
    }
    assert!(
        published > 5000 && settled > 100,
        "{published} and {settled} messages"
    );
}

#[test]
fn damaged_conversation_has_one_result_however_it_is_split() {
    let conversation = b"SUBSCRIBE\r\nid:a\\cb\r\ndestination:/topic/k\r\nack:client\r\nx-max-length:5\r\n\r\n\0\n\
        BEGIN\ntransaction:t\n\n\0\
        SEND\ndestination:q\ntransaction:t\ncontent-length:3\npriority:1\nreceipt:1\n\n\0\n\0\0\
        SEND\ndestination:/exchange/x/a%2Fb\nreply-to:/temp-queue/t\nexpiration:9\n\nbody\0\
        COMMIT\ntransaction:t\nreceipt:2\n\n\0\
        UNSUBSCRIBE\nid:a\\cb\ndurable:true\n\n\0\
        ACK\nid:T_a@@session@@1\n\n\0";
    let mut rng = Rng::new(1);
    (0..1000).for_each(|_| exercise::raw_input(&rng.mutate(conversation)));
}
