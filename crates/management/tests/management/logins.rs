//! Logins that succeed or fail, and how long a login lasts.

use crate::common::amqp::{Amqp, short};
use crate::common::{Api, ready, ready_with};
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;
use warren_node::{PasswordHashing, Settings};
use warren_protocol::{
    BasicConsume, BasicPublish, CLASS_BASIC, Method, QueueDeclare, write_content,
};

const PEER: &str = "192.0.2.1:40000";

/// An API whose node keeps passwords as a server does, and a user, asking from [`PEER`].
async fn guarded(failures_a_minute: u32) -> Api {
    let settings = Settings {
        password_hashing: PasswordHashing::Argon2id,
        login_failures_a_minute: failures_a_minute,
        ..Settings::default()
    };
    let api = ready_with(settings).await;
    for name in ["someone", "another"] {
        allow(&api, name).await;
    }
    api.from(Some(PEER))
}

async fn allow(api: &Api, name: &str) {
    let user = json!({"password": "right", "tags": "management"});
    assert!(api.put(&format!("users/{name}"), user).await < 300);
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    assert!(api.put(&format!("permissions/%2F/{name}"), all).await < 300);
}

async fn status(api: &Api, user: &str, password: &str) -> u16 {
    api.user(user, password).try_get("whoami").await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_right_password_gets_in_whatever_else_comes_from_its_address() {
    let api = guarded(5).await;
    let wrong: Vec<String> = (0..20).map(|n| format!("wrong {n}")).collect();
    let flood = join_all(
        wrong
            .iter()
            .map(|password| status(&api, "someone", password)),
    );
    let begun = Instant::now();
    let (verdicts, (another, another_after)) = tokio::join!(flood, async {
        (status(&api, "another", "right").await, begun.elapsed())
    });
    assert_eq!((verdicts, another), (vec![401; 20], 200));
    let all_after = begun.elapsed();
    assert!(
        another_after < all_after / 2,
        "{another_after:?} of {all_after:?}"
    );

    // The same user, too, who has not logged in before.
    assert_eq!(status(&api, "someone", "right").await, 200);
    Amqp::open_as(&api.node, PEER, ["someone", "right"]).await;

    let (begun, late) = (Instant::now(), Duration::from_secs(1));
    assert_eq!(status(&api, "someone", "wrong again").await, 401);
    assert!(begun.elapsed() >= late, "there were too many");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_known_login_does_not_wait_behind_guesses_at_other_names() {
    let api = guarded(5).await;
    assert_eq!(status(&api, "someone", "right").await, 200);
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let guess = |n: u8| async move { access.authenticate(&[b'a' + n], b"wrong", peer).await };
    let mut flood = std::pin::pin!(join_all((0..20).map(guess)));
    assert!(futures::poll!(&mut flood).is_pending());
    let known = access.authenticate(b"someone", b"right", peer);
    assert_eq!(known.now_or_never(), Some(Ok(())));
}

/// The line is a quarter of a minute long, and the answer a second late.
#[tokio::test(flavor = "multi_thread")]
async fn a_known_login_does_not_wait_behind_guesses_at_its_own_name() {
    let api = guarded(5).await;
    assert_eq!(status(&api, "someone", "right").await, 200);
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let guess = |n: u16| async move {
        access
            .authenticate(b"someone", &n.to_le_bytes(), peer)
            .await
    };
    let elsewhere = || access.authenticate(b"someone", b"right", [192, 0, 2, 2].into());
    assert_eq!(elsewhere().await, Ok(()));
    let mut flood: FuturesUnordered<_> = (0..1000).map(guess).collect();
    let begun = Instant::now();
    let mut refused = 0;
    let honest = async {
        // By then all guesses are in line.
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(elsewhere().now_or_never(), Some(Ok(())));
        status(&api, "someone", "right").await
    };
    tokio::select! {
        biased;
        () = async { while flood.next().await.is_some() { refused += 1 } } => panic!("it came last"),
        status = honest => assert_eq!(status, 200),
    }
    assert!(refused < 500, "{refused}");
    assert!(
        begun.elapsed() >= Duration::from_secs(1),
        "it may be a guess"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_password_that_is_tried_again_and_again_makes_no_login_late() {
    let api = guarded(5).await;
    assert_eq!(status(&api, "someone", "right").await, 200);
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let again = |_| access.authenticate(b"someone", b"old", peer);
    assert!(again(0).await.is_err());
    let mut flood = std::pin::pin!(join_all((0..20).map(again)));
    assert!(futures::poll!(&mut flood).is_pending());
    let known = access.authenticate(b"someone", b"right", peer);
    assert_eq!(known.now_or_never(), Some(Ok(())));
}

/// Else a guesser could hand many in, wait until they are forgotten, and try them for nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_guess_that_was_never_hashed_counts_each_time() {
    let api = guarded(20).await;
    assert_eq!(status(&api, "someone", "right").await, 200);
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let login = |password| access.authenticate(b"someone", password, peer);
    // The second of these gets the place, and keeps it while nobody polls it.
    let guess = |n: u8| async move { access.authenticate(&[n], b"wrong", peer).await };
    let mut others = std::pin::pin!(join_all((0..30).map(guess)));
    assert!(futures::poll!(&mut others).is_pending());
    for _ in 0..40 {
        assert_eq!(login(b"guess").now_or_never(), None);
    }
    assert_eq!(login(b"right").now_or_never(), None);
}

#[tokio::test]
async fn a_first_login_gets_in_however_long_the_guesses_before_it_take() {
    let api = guarded(5).await;
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let guess = |n: u8| async move { access.authenticate(b"someone", &[n], peer).await };
    // Its second guess gets the place, and keeps it while nobody polls it.
    let mut flood = Box::pin(join_all((0..30).map(guess)));
    assert!(futures::poll!(&mut flood).is_pending());
    let time_passes = async {
        tokio::time::pause();
        tokio::time::sleep(Duration::from_secs(35)).await;
        tokio::time::resume();
        drop(flood);
    };
    let amqp = async {
        // This client does not wait as long.
        tokio::time::sleep(Duration::from_secs(20)).await;
        Amqp::open_as(&api.node, PEER, ["someone", "right"]).await
    };
    let (http, _, ()) = tokio::join!(status(&api, "someone", "right"), amqp, time_passes);
    assert_eq!(http, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_takes_as_long_whether_there_is_a_user_or_not() {
    let api = guarded(0).await;
    let without = json!({"password_hash": "", "tags": "management"});
    assert!(
        api.from(Some("127.0.0.1:1"))
            .put("users/without", without)
            .await
            < 300
    );
    // Guest may come from this machine only, whatever its password.
    let logins = [
        ("someone", "wrong"),
        ("nobody", "wrong"),
        ("without", "wrong"),
        ("guest", "guest"),
    ];
    let mut least = [Duration::MAX; 4];
    // In turns, so that whatever else this machine does holds all of them up.
    for round in 0..5 {
        for ((user, password), least) in logins.iter().zip(&mut least) {
            // One that is known to be wrong is not checked again.
            let password = format!("{password}{}", " ".repeat(round));
            let begun = Instant::now();
            assert_eq!(status(&api, user, &password).await, 401);
            *least = begun.elapsed().min(*least);
        }
    }
    let (shortest, longest) = (least.iter().min().unwrap(), least.iter().max().unwrap());
    assert!(*longest < *shortest * 4, "{least:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_ends_with_its_user_and_its_virtual_host() {
    let api = ready().await;
    for (path, reason) in [
        ("users/someone", "user 'someone' is deleted"),
        ("vhosts/%2F", "vhost '/' is deleted"),
    ] {
        allow(&api, "someone").await;
        let mut amqp = Amqp::open_as(&api.node, PEER, ["someone", "right"]).await;
        assert_eq!(status(&api, "someone", "right").await, 200);
        // A user's other losses end nothing.
        let user = json!({"password": "another", "tags": ""});
        assert!(api.put("users/someone", user).await < 300);
        assert_eq!(api.delete("permissions/%2F/someone").await, 204);
        assert_eq!(api.delete(path).await, 204);
        let close = amqp.wait_for("connection.close").await;
        assert!(close.contains("320") && close.contains(reason), "{close}");
        assert_eq!(status(&api, "someone", "right").await, 401);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_goes_on_without_its_permission_and_the_next_request_is_refused() {
    let api = ready().await;
    allow(&api, "someone").await;
    let mut amqp = Amqp::open_as(&api.node, PEER, ["someone", "right"]).await;
    let queue = short("q");
    assert!(api.put("queues/%2F/q", json!({"durable": true})).await < 300);
    let consume = BasicConsume {
        queue,
        ..BasicConsume::default()
    };
    amqp.call(consume, "basic.consume-ok").await;
    let nothing = json!({"configure": "^$", "write": "^$", "read": "^$"});
    assert!(api.put("permissions/%2F/someone", nothing).await < 300);
    let publish = BasicPublish {
        routing_key: queue,
        ..BasicPublish::default()
    };
    let mut bytes = Vec::new();
    Method::from(publish).write(1, &mut bytes);
    write_content(&mut bytes, 1, 4096, CLASS_BASIC, &[0, 0], b"m");
    let mut guest = Amqp::open(&api.node).await;
    guest.write(&bytes).await;
    amqp.wait_for("basic.deliver").await;
    amqp.write(&bytes).await;
    let close = amqp.wait_for("channel.close").await;
    assert!(close.contains("403"), "{close}");
}

/// Such a client cannot be told: what it is sent already comes first.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_user_who_does_not_read_is_cut_off() {
    let api = ready().await;
    allow(&api, "someone").await;
    let mut amqp = Amqp::open_as(&api.node, PEER, ["someone", "right"]).await;
    let declare = QueueDeclare {
        queue: short("q"),
        exclusive: true,
        ..QueueDeclare::default()
    };
    amqp.call(declare, "queue.declare-ok").await;
    let consume = BasicConsume {
        queue: short("q"),
        no_ack: true,
        ..BasicConsume::default()
    };
    amqp.call(consume, "basic.consume-ok").await;
    let publish = BasicPublish {
        routing_key: short("q"),
        ..BasicPublish::default()
    };
    let mut bytes = Vec::new();
    for _ in 0..32 {
        Method::from(publish).write(1, &mut bytes);
        write_content(&mut bytes, 1, 4096, CLASS_BASIC, &[0, 0], &[0; 32 * 1024]);
    }
    amqp.write(&bytes).await;

    let shown = || async { api.get("connections").await[0].clone() };
    let deadline = Instant::now() + Duration::from_secs(20);
    while shown().await["send_pend"]
        .as_u64()
        .is_none_or(|pending| pending == 0)
    {
        assert!(Instant::now() < deadline, "it goes on taking messages");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(api.delete("users/someone").await, 204);
    while !shown().await.is_null() {
        assert!(Instant::now() < deadline, "it is still there");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
