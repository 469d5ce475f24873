//! Tests of login throttling, and of what happens to a connection when its user or permissions
//! change.

use crate::common::amqp::{AmqpClient, short};
use crate::common::{Api, ready, ready_with};
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;
use warren_amqp091::{
    BasicConsume, BasicPublish, CLASS_BASIC, Method, QueueDeclare, write_content,
};
use warren_node::{PasswordHashing, Settings};

const PEER: &str = "192.0.2.1:40000";

/// Starts a node with Argon2id hashing, login throttling and two users. Requests come from
/// [`PEER`].
async fn start_with_throttling(failures_per_minute: u32) -> Api {
    let settings = Settings {
        password_hashing: PasswordHashing::Argon2id,
        login_failures_per_minute: failures_per_minute,
        ..Settings::default()
    };
    let api = ready_with(settings).await;
    for name in ["someone", "another"] {
        allow(&api, name).await;
    }
    api.with_peer(Some(PEER))
}

async fn allow(api: &Api, name: &str) {
    let user = json!({"password": "right", "tags": "management"});
    assert!(api.put(&format!("users/{name}"), user).await < 300);
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    assert!(api.put(&format!("permissions/%2F/{name}"), all).await < 300);
}

async fn login_status(api: &Api, user: &str, password: &str) -> u16 {
    api.user(user, password).try_get("whoami").await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn correct_password_succeeds_during_flood_from_same_address() {
    let api = start_with_throttling(5).await;
    let wrong: Vec<String> = (0..20).map(|n| format!("wrong {n}")).collect();
    let refused = Cell::new(0);
    let flood = join_all(wrong.iter().map(|password| {
        login_status(&api, "someone", password).inspect(|_| refused.set(refused.get() + 1))
    }));
    let another = login_status(&api, "another", "right").map(|status| (status, refused.get()));
    let (statuses, (another, refused_earlier)) = tokio::join!(flood, another);
    assert_eq!((statuses, another), (vec![401; 20], 200));
    assert!(
        refused_earlier < 10,
        "the login waited for {refused_earlier} of 20 guesses"
    );

    // The targeted user can also log in, even for the first time.
    assert_eq!(login_status(&api, "someone", "right").await, 200);
    AmqpClient::open_as(&api.node, PEER, ["someone", "right"]).await;

    let (started, delay) = (Instant::now(), Duration::from_secs(1));
    assert_eq!(login_status(&api, "someone", "wrong again").await, 401);
    assert!(
        started.elapsed() >= delay,
        "failures are delayed once the limit is exceeded"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_login_does_not_wait_behind_guesses_for_other_users() {
    let api = start_with_throttling(5).await;
    assert_eq!(login_status(&api, "someone", "right").await, 200);
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let guess = |n: u8| async move { access.authenticate(&[b'a' + n], b"wrong", peer).await };
    let mut flood = std::pin::pin!(join_all((0..20).map(guess)));
    assert!(futures::poll!(&mut flood).is_pending());
    let cached = access.authenticate(b"someone", b"right", peer);
    assert!(matches!(cached.now_or_never(), Some(Ok(_))));
}

/// The queued guesses take about 15 s, but the login is delayed by only 1 s.
#[tokio::test(flavor = "multi_thread")]
async fn cached_login_does_not_wait_behind_guesses_for_same_user() {
    let api = start_with_throttling(5).await;
    assert_eq!(login_status(&api, "someone", "right").await, 200);
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let guess = |n: u16| async move {
        access
            .authenticate(b"someone", &n.to_le_bytes(), peer)
            .await
    };
    let elsewhere = || access.authenticate(b"someone", b"right", [192, 0, 2, 2].into());
    assert!(elsewhere().await.is_ok());
    let mut flood: FuturesUnordered<_> = (0..1000).map(guess).collect();
    let started = Instant::now();
    let mut refused = 0;
    let legitimate = async {
        // By then all guesses are queued.
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(matches!(elsewhere().now_or_never(), Some(Ok(_))));
        login_status(&api, "someone", "right").await
    };
    tokio::select! {
        biased;
        () = async { while flood.next().await.is_some() { refused += 1 } } => panic!("the correct login finished after all guesses"),
        status = legitimate => assert_eq!(status, 200),
    }
    assert!(refused < 500, "{refused}");
    assert!(
        started.elapsed() >= Duration::from_secs(1),
        "the login is delayed because it could be a guess"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_stale_password_does_not_delay_logins() {
    let api = start_with_throttling(5).await;
    assert_eq!(login_status(&api, "someone", "right").await, 200);
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let again = |_| access.authenticate(b"someone", b"old", peer);
    assert!(again(0).await.is_err());
    let mut flood = std::pin::pin!(join_all((0..20).map(again)));
    assert!(futures::poll!(&mut flood).is_pending());
    let cached = access.authenticate(b"someone", b"right", peer);
    assert!(matches!(cached.now_or_never(), Some(Ok(_))));
}

/// Otherwise an attacker could submit many guesses, wait until the failures expire, and then retry
/// them at no cost.
#[tokio::test(flavor = "multi_thread")]
async fn unhashed_guess_counts_on_every_attempt() {
    let api = start_with_throttling(20).await;
    assert_eq!(login_status(&api, "someone", "right").await, 200);
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let login = |password| access.authenticate(b"someone", password, peer);
    // The second guess acquires the hashing permit and holds it while it is not polled.
    let guess = |n: u8| async move { access.authenticate(&[n], b"wrong", peer).await };
    let mut others = std::pin::pin!(join_all((0..30).map(guess)));
    assert!(futures::poll!(&mut others).is_pending());
    for _ in 0..40 {
        assert!(login(b"guess").now_or_never().is_none());
    }
    assert!(login(b"right").now_or_never().is_none());
}

#[tokio::test]
async fn first_login_succeeds_however_long_earlier_guesses_take() {
    let api = start_with_throttling(5).await;
    let (access, peer) = (api.node.access(), [192, 0, 2, 1].into());
    let guess = |n: u8| async move { access.authenticate(b"someone", &[n], peer).await };
    // The second guess acquires the hashing permit and holds it while it is not polled.
    let mut flood = Box::pin(join_all((0..30).map(guess)));
    assert!(futures::poll!(&mut flood).is_pending());
    let time_passes = async {
        tokio::time::pause();
        tokio::time::sleep(Duration::from_secs(35)).await;
        tokio::time::resume();
        drop(flood);
    };
    let amqp = async {
        // Start later, because this client has a shorter timeout.
        tokio::time::sleep(Duration::from_secs(20)).await;
        AmqpClient::open_as(&api.node, PEER, ["someone", "right"]).await
    };
    let (http, _, ()) = tokio::join!(login_status(&api, "someone", "right"), amqp, time_passes);
    assert_eq!(http, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusal_time_does_not_reveal_whether_user_exists() {
    let api = start_with_throttling(0).await;
    let without = json!({"password_hash": "", "tags": "management"});
    assert!(
        api.with_peer(Some("127.0.0.1:1"))
            .put("users/without", without)
            .await
            < 300
    );
    // Guest may log in only from loopback, even with the correct password.
    let logins = [
        ("someone", "wrong"),
        ("nobody", "wrong"),
        ("without", "wrong"),
        ("guest", "guest"),
    ];
    let mut fastest = [Duration::MAX; 4];
    // Interleave the cases, so that other load on the machine affects all of them equally.
    for round in 0..5 {
        for ((user, password), fastest) in logins.iter().zip(&mut fastest) {
            // Vary the password, because one that is known to be wrong is not hashed again.
            let password = format!("{password}{}", " ".repeat(round));
            let started = Instant::now();
            assert_eq!(login_status(&api, user, &password).await, 401);
            *fastest = started.elapsed().min(*fastest);
        }
    }
    let (shortest, longest) = (fastest.iter().min().unwrap(), fastest.iter().max().unwrap());
    assert!(*longest < *shortest * 4, "{fastest:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_user_or_vhost_closes_connection() {
    let api = ready().await;
    for (path, reason) in [
        ("users/someone", "user 'someone' is deleted"),
        ("vhosts/%2F", "vhost '/' is deleted"),
    ] {
        allow(&api, "someone").await;
        let mut amqp = AmqpClient::open_as(&api.node, PEER, ["someone", "right"]).await;
        assert_eq!(login_status(&api, "someone", "right").await, 200);
        // Losing the password or the tags does not close the connection.
        let user = json!({"password": "another", "tags": ""});
        assert!(api.put("users/someone", user).await < 300);
        assert_eq!(api.delete(path).await, 204);
        let close = amqp.wait_for("connection.close").await;
        assert!(close.contains("320") && close.contains(reason), "{close}");
        assert_eq!(login_status(&api, "someone", "right").await, 401);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_write_permission_keeps_consumer_but_refuses_next_publish() {
    let api = ready().await;
    allow(&api, "someone").await;
    let mut amqp = AmqpClient::open_as(&api.node, PEER, ["someone", "right"]).await;
    let queue = short("q");
    assert!(api.put("queues/%2F/q", json!({"durable": true})).await < 300);
    let consume = BasicConsume {
        queue,
        ..BasicConsume::default()
    };
    amqp.call(consume, "basic.consume-ok").await;
    let read_only = json!({"configure": "^$", "write": "^$", "read": "^q$"});
    assert!(api.put("permissions/%2F/someone", read_only).await < 300);
    let publish = BasicPublish {
        routing_key: queue,
        ..BasicPublish::default()
    };
    let mut bytes = Vec::new();
    Method::from(publish).write(1, &mut bytes);
    write_content(&mut bytes, 1, 4096, CLASS_BASIC, &[0, 0], b"m");
    let mut guest = AmqpClient::open(&api.node).await;
    guest.write(&bytes).await;
    amqp.wait_for("basic.deliver").await;
    amqp.write(&bytes).await;
    let close = amqp.wait_for("channel.close").await;
    assert!(close.contains("403"), "{close}");
}

/// The client cannot receive the close method, which is queued behind pending deliveries.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_connection_of_deleted_user_is_dropped() {
    let api = ready().await;
    allow(&api, "someone").await;
    let mut amqp = AmqpClient::open_as(&api.node, PEER, ["someone", "right"]).await;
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

    let first_connection = || async { api.get("connections").await[0].clone() };
    let deadline = Instant::now() + Duration::from_secs(20);
    while first_connection().await["send_pend"]
        .as_u64()
        .is_none_or(|pending| pending == 0)
    {
        assert!(Instant::now() < deadline, "the connection never stalled");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(api.delete("users/someone").await, 204);
    while !first_connection().await.is_null() {
        assert!(Instant::now() < deadline, "the connection was not closed");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
