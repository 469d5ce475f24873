//! Tests of messages that are striped over thread links.

use crate::common::{Ca, HandlerEvent, Node, config, until};
use std::cell::Cell;
use std::sync::mpsc;
use tokio::runtime::{Builder, Runtime};
use warren_transport::{Affinity, Config, Frame, PeerConnectionInfo, ShardThreads, TrafficClass};

const CLASS: TrafficClass = TrafficClass::Publish;

/// Real threads, which a test can stall.
struct Threads(Vec<Runtime>);

impl Threads {
    fn start(count: usize) -> Self {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).enable_all();
        Self((0..count).map(|_| builder.build().unwrap()).collect())
    }

    fn handles(&self) -> Option<ShardThreads> {
        let handles = self.0.iter().map(|runtime| runtime.handle().clone());
        ShardThreads::new(handles.collect())
    }

    /// Stalls a thread until the result is dropped.
    fn stall(&self, index: usize) -> mpsc::Sender<()> {
        let ((resume, resumed), (stall, stalled)) = (mpsc::channel(), mpsc::channel());
        self.0[index].spawn(async move {
            stall.send(()).unwrap();
            resumed.recv().unwrap_err();
        });
        stalled.recv().unwrap();
        resume
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Runtime::shutdown_background);
    }
}

/// A sender with two threads and a receiver with three. Each message takes another link.
struct Pair {
    sender: Node,
    receiver: Node,
    threads: [Threads; 2],
    sent: Cell<u32>,
}

impl Pair {
    async fn start(adjust_receiver: impl Fn(&mut Config)) -> Self {
        let (ca, threads) = (Ca::new(), [2, 3].map(Threads::start));
        let mut a = config(ca.tls("a"), "a", 1, vec![]);
        a.threads = threads[1].handles();
        adjust_receiver(&mut a);
        let receiver = Node::start(a).await;
        let mut b = config(ca.tls("b"), "b", 2, vec![receiver.peer()]);
        (b.threads, b.limits.stripe_bytes) = (threads[0].handles(), 1);
        let sender = Node::start(b).await;
        until("the nodes are linked", || sender.is_linked(&receiver)).await;
        Self {
            sender,
            receiver,
            threads,
            sent: Cell::new(0),
        }
    }

    /// Sends ten consecutively numbered messages, one of which must take the main link.
    fn send_some(&self) {
        let (transport, to) = (&self.sender.transport, self.receiver.id);
        for index in 0..10 {
            let number = self.sent.replace(self.sent.get() + 1);
            let frame = Frame::new(number.to_le_bytes().to_vec(), vec![0; index * 200]);
            // The link is down at times in one test. The others would miss the message.
            let _ = match index {
                0 => transport.send(to, CLASS, frame),
                _ => transport.send_striped(to, CLASS, frame, Affinity::Any),
            };
        }
    }

    async fn send_until(&self, description: &str, condition: impl Fn(&PeerConnectionInfo) -> bool) {
        until(description, || {
            self.send_some();
            self.sender.transport.links().iter().any(&condition)
        })
        .await;
    }

    /// Sends messages until all three pairs of threads are linked and many messages were striped.
    async fn send_until_striped(&self) {
        let is_striped =
            |link: &PeerConnectionInfo| link.thread_links == 3 && link.striped_frames > 100;
        self.send_until("messages are striped", is_striped).await;
    }

    fn link(&self) -> PeerConnectionInfo {
        self.sender.transport.links().remove(0)
    }

    async fn assert_all_arrive_in_order(&self) {
        let (log, sent) = (&self.receiver.log, self.sent.get());
        until("all arrive", || log.messages().len() >= sent as usize).await;
        let numbers = log.messages().into_iter().map(|(.., f)| number_of(&f));
        assert!(numbers.eq(0..sent));
        assert_eq!((log.ups(), log.downs()), (1, 0));
    }
}

fn number_of(frame: &Frame) -> u32 {
    u32::from_le_bytes(frame.head[..].try_into().unwrap())
}

#[tokio::test]
async fn stalled_thread_on_either_side_loses_and_reorders_nothing() {
    for side in 0..2 {
        let pair = Pair::start(|_| {}).await;
        // A new link's thread may not carry messages yet, in which case nothing is resent.
        for thread in [0, 1].into_iter().cycle() {
            let before = pair.link();
            let is_striped =
                |link: &PeerConnectionInfo| link.striped_frames > before.striped_frames + 100;
            pair.send_until("messages are striped", is_striped).await;
            let resent = pair.link().resent_frames;
            let _stall = pair.threads[side].stall(thread);
            pair.send_some();
            pair.assert_all_arrive_in_order().await;
            if pair.link().resent_frames > resent {
                break;
            }
        }
        // The resumed thread delivers duplicates.
        let striped = pair.link().striped_frames;
        let goes_on = |link: &PeerConnectionInfo| link.striped_frames > striped + 100;
        pair.send_until("striping goes on", goes_on).await;
        pair.assert_all_arrive_in_order().await;
    }
}

#[tokio::test]
async fn each_main_link_delivers_a_run_without_gaps() {
    let pair = Pair::start(|_| {}).await;
    for closer in [&pair.sender, &pair.receiver, &pair.sender] {
        pair.send_until_striped().await;
        let old = pair.link().link;
        for id in [pair.sender.id, pair.receiver.id] {
            closer.transport.close_link(id, "test");
        }
        let is_new = |link: &PeerConnectionInfo| link.link != old;
        pair.send_until("the link is replaced", is_new).await;
    }
    pair.send_until_striped().await;
    let (log, last) = (&pair.receiver.log, pair.sent.get() - 1);
    let has_last = || {
        log.messages()
            .last()
            .is_some_and(|(.., f)| number_of(f) == last)
    };
    until("the last message arrives", has_last).await;
    let (mut is_up, mut previous) = (false, None);
    for event in log.events.lock().iter() {
        match event {
            HandlerEvent::Up(..) => (is_up, previous) = (true, None),
            HandlerEvent::Down(..) => is_up = false,
            HandlerEvent::Message(.., frame) => {
                let number = number_of(frame);
                assert!(is_up && previous.is_none_or(|previous| number == previous + 1));
                previous = Some(number);
            }
            HandlerEvent::Refused(..) => {}
        }
    }
}

#[tokio::test]
async fn refused_message_leaves_no_gap() {
    let pair = Pair::start(|_| {}).await;
    let oversized = Frame::new("", vec![0; 768 << 20]);
    let (transport, to) = (&pair.sender.transport, pair.receiver.id);
    assert!(transport.send(to, CLASS, oversized.clone()).is_err());
    assert!(
        transport
            .send_striped(to, CLASS, oversized, Affinity::Any)
            .is_err()
    );
    pair.send_some();
    pair.assert_all_arrive_in_order().await;
}

#[tokio::test]
async fn peer_without_thread_ports_gets_all_on_main_link() {
    let pair = Pair::start(|config| config.threads = None).await;
    let has_sent_many = |_: &PeerConnectionInfo| pair.sent.get() >= 400;
    pair.send_until("many are sent", has_sent_many).await;
    pair.assert_all_arrive_in_order().await;
    let link = pair.link();
    assert_eq!((link.thread_links, link.striped_frames), (0, 0));
}
