"""A14: publishing while the queue is being deleted and declared anew, from three nodes. Each publish gets an answer, and no confirmed message is lost."""

import itertools
import threading
import time

import pytest

from amqp import ChannelClosed, Connection, Deadline
from helpers import spread_only
from replicated import BALANCED, bodies, queue_led_by
from targets import eventually

# On a busy machine it goes on until enough has happened, and for so much longer at most.
OVERTIME_S = 60
ANSWER_S = 5.0
WINDOW, BURST = 100, 500


class Actor(threading.Thread):
    """Does something until it is over; its error is told by the test's own thread."""

    def __init__(self, nodes, node, queue):
        super().__init__(daemon=True)
        self.queue, self.over, self.error = queue, threading.Event(), None
        self.connection = Connection(nodes.target.amqp(nodes.number(node)), vhost=nodes.vhost, timeout=20)

    def run(self):
        try:
            self.act()
        except BaseException as error:
            self.error = error
        finally:
            self.connection.drop()


class Publisher(Actor):
    """Publishes numbers in bursts, or where it is `steady` each as soon as the last is answered; `acked` has the time of each number's bare ack."""

    def act(self):
        self.acked, self.returned, self.nacked, self.number = {}, set(), set(), 0
        ch = self.connection.channel()
        ch.confirm_select()
        waiting = {}
        while not self.over.is_set() or waiting:
            if not waiting and self.steady:
                until = self.number + 1
            elif not waiting:
                # The queue is drained now and then, so that it may be deleted. Without waiting for it, a busy machine would never find it empty.
                latest = time.monotonic() + 1
                while len(self.drainer.got) < len(self.acked) and time.monotonic() < latest and not self.over.is_set():
                    time.sleep(0.002)
                if self.over.wait(0.03):
                    break
                until = self.number + BURST
            while len(waiting) < WINDOW and self.number < until and not self.over.is_set():
                self.number = ch.publish("", self.queue, b"%d" % (self.number + 1), mandatory=True)
                waiting[self.number] = time.monotonic()
            if not waiting:  # it was over before the first of them
                break
            event = ch.wait("basic.ack", "basic.nack", "basic.return", timeout=2 * ANSWER_S)
            now = time.monotonic()
            if event.name == "basic.return":
                assert event.reply_code == 312, event
                self.returned.add(int(event.body))
                continue
            for number in [n for n in waiting if n == event.delivery_tag or (event.multiple and n < event.delivery_tag)]:
                took = now - waiting.pop(number)
                assert took < ANSWER_S, f"publish {number} was answered after {took:.1f} s"
                if event.name == "basic.nack":
                    self.nacked.add(number)
                elif number not in self.returned:
                    self.acked[number] = now


class Deleter(Actor):
    """Deletes the queue if it is empty, and declares it again."""

    def act(self):
        self.deleted, self.refused = [], 0
        ch = self.connection.channel()
        while not self.over.is_set():
            asked = time.monotonic()
            try:
                count = ch.queue_delete(self.queue, if_empty=True).message_count
            except ChannelClosed as closed:
                assert closed.code == 406, closed
                self.refused += 1
                ch = self.connection.channel(ch.number)
                self.over.wait(0.002)
                continue
            assert count == 0, f"an if-empty deletion took {count} messages with it"
            self.deleted.append((asked, time.monotonic()))
            self.over.wait(0.002)
            ch.queue_declare(self.queue, arguments=self.arguments)
            self.over.wait(0.01)


class Drainer(Actor):
    """Consumes with acks, and subscribes again whenever its queue is gone."""

    got = ()

    def act(self):
        self.got, self.subscribed = [], 0
        ch = self.connection.channel()
        while not self.over.is_set():
            try:
                ch.qos(50)
                ch.consume(self.queue)
                self.subscribed += 1
            except ChannelClosed as closed:
                assert closed.code == 404, closed
                ch = self.connection.channel(ch.number)
                self.over.wait(0.002)
                continue
            while not self.over.is_set():
                try:
                    event = ch.wait("basic.deliver", "basic.cancel", timeout=0.2)
                except Deadline:
                    continue
                if event.name == "basic.cancel":
                    break
                self.got.append((int(event.body), event.redelivered))
                ch.ack(event.delivery_tag)


@pytest.mark.slow
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_a14_publishing_while_the_queue_is_deleted(nodes, target, queue_type, as_written):
    """P@N1 publishes, D@N3 deletes if empty and declares, K@N2 drains: every publish is answered, and what was acked before a deletion was asked for is not lost."""
    arguments = {"x-queue-type": queue_type}
    seconds = 60 if as_written else 15
    queue = queue_led_by(nodes, nodes.number(2), arguments=arguments)
    publisher, deleter, drainer = Publisher(nodes, 1, queue), Deleter(nodes, 3, queue), Drainer(nodes, 2, queue)
    publisher.drainer, publisher.steady, deleter.arguments = drainer, as_written, arguments
    for actor in (drainer, publisher, deleter):
        actor.start()

    def enough():
        return len(publisher.acked) > 100 and len(publisher.returned) > 0 and len(deleter.deleted) > 5

    begin = time.monotonic()
    while not any(actor.error for actor in (publisher, deleter, drainer)):
        time.sleep(0.1)
        took = time.monotonic() - begin
        if took > seconds + OVERTIME_S or (took > seconds and enough()):
            break
    publisher.over.set()
    publisher.join(30)
    deleter.over.set()
    deleter.join(30)
    nodes.channel(1).queue_declare(queue, arguments=arguments)
    eventually(lambda: nodes.channel(1).exists(queue).message_count == 0 or drainer.error, 10, "the rest is drained")
    time.sleep(0.3)
    drainer.over.set()
    drainer.join(30)
    assert [actor.error for actor in (publisher, deleter, drainer) if actor.error] == []
    print(
        f"{publisher.number} published: {len(publisher.acked)} acked, {len(publisher.returned)} returned, {len(publisher.nacked)} nacked; "
        f"{len(deleter.deleted)} deletions, {deleter.refused} refused; {len(drainer.got)} delivered to {drainer.subscribed} subscriptions"
    )
    assert len(publisher.acked) + len(publisher.returned | publisher.nacked) >= publisher.number
    assert enough(), "too little happened to say anything"
    got, seen = {number for number, _ in drainer.got}, set()
    for number, redelivered in drainer.got:
        assert number not in seen or redelivered, f"{number} came twice and is not flagged"
        seen.add(number)
    # A message whose ack came before the deletion was asked for was in the queue then, or consumed. One that was acked while a deletion was under
    # way may be lost with it in RabbitMQ, which confirms and drops it; here it is refused, or keeps the queue from being deleted.
    lost = sorted(set(publisher.acked) - got)
    certain = [n for n in lost if not any(asked <= publisher.acked[n] <= done + 0.2 for asked, done in deleter.deleted)]
    assert not certain, f"{len(certain)} confirmed messages were lost, as {certain[:10]}, with no deletion under way when they were acked"
    assert not (publisher.nacked & got), f"nacked and delivered: {sorted(publisher.nacked & got)[:10]}"
    if not target.rabbitmq:
        assert not lost, f"{len(lost)} confirmed messages went with a deletion under way, as {lost[:10]}: they should be nacked or returned"
        assert not (publisher.returned & got), f"returned and delivered: {sorted(publisher.returned & got)[:10]}"


@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_a14_if_empty_never_takes_a_confirmed_message(nodes, queue_type):
    """One message is confirmed at N1, then the queue is deleted at N3 if it is empty: always refused, and the message is there; and gone without the flag."""
    arguments = {"x-queue-type": queue_type}
    publisher = nodes.channel(1, confirm=True)
    for number in itertools.count(1):
        nodes.channel(2).queue_declare("q1", arguments=arguments)
        assert publisher.routed("", "q1", b"%d" % number)
        deleter = nodes.channel(3)
        deleter.send("queue.delete", queue="q1", if_empty=True)
        deleter.expect_close(406, "queue.delete")
        if number == 20:
            break
        if number % 2:
            assert nodes.channel(2).queue_delete("q1").message_count == 1
            assert not publisher.routed("", "q1", b"gone")
        else:
            assert nodes.channel(2).get("q1").body == b"%d" % number
            nodes.channel(3).queue_delete("q1", if_empty=True)


@pytest.mark.parametrize("durable", [True, False])
def test_a_deletion_is_made_though_its_client_has_gone(nodes, durable):
    """Queues are deleted without waiting for an answer, and the socket goes at once: they are gone, and no queue is left that takes no messages."""
    names = [f"gone{number}" for number in range(40)]
    ch = nodes.channel(1)
    arguments = None if durable else BALANCED
    for name in names:
        ch.queue_declare(name, durable=durable, arguments=arguments)
    for number, name in enumerate(names):
        connection = nodes.connect(number % 3 + 1)
        connection.channel().send("queue.delete", queue=name, nowait=True, if_unused=number % 2 == 0)
        connection.drop()
    eventually(lambda: not nodes.api(2).get("queues", nodes.vhost), 10, "all queues are deleted")
    publisher = nodes.channel(3, confirm=True)
    for name in names:
        ch.queue_declare(name, durable=durable, arguments=arguments)
        assert publisher.routed("", name, b"again"), name


@spread_only
def test_a_refused_deletion_loses_nothing_when_the_leader_dies(nodes, target):
    """Deletions of a queue that is never empty are refused, again and again, while messages are published to it and its leader is killed: all that were confirmed are there."""
    target.skip_on("rabbitmq", "a durable classic queue has no other node to go to")
    queue = queue_led_by(nodes, 1)
    publisher, deleter = nodes.channel(2, confirm=True), nodes.connect(3, timeout=20)
    assert publisher.routed("", queue, b"0")
    over, refused = threading.Event(), []

    def delete():
        ch = deleter.channel()
        while not over.is_set():
            ch.send("queue.delete", queue=queue, if_empty=True)
            refused.append(ch.expect_close(406, "queue.delete").code)
            ch = deleter.channel(ch.number)

    thread = threading.Thread(target=delete, daemon=True)
    thread.start()
    first, acked = publisher.published, []
    for number in range(1, 1201):
        publisher.publish("", queue, b"%d" % number, mandatory=True)
        if number == 600:
            eventually(lambda: len(refused) > 20, 10, "deletions are refused")
            nodes.kill(1)
        if number % 50 == 0:
            outcomes = publisher.confirms(range(first + number - 49, first + number + 1), timeout=20)
            acked += [tag - first for tag, outcome in outcomes.items() if outcome == "ack"]
    over.set()
    thread.join(20)
    assert not thread.is_alive() and len(refused) > 20
    there = set(nodes.channel(2).bodies(queue))
    assert not (lost := [number for number in acked if b"%d" % number not in there]), f"{len(lost)} confirmed messages are lost, as {lost[:10]}"
    assert there >= set(bodies(1, 1200)), "nothing is refused for a deletion that is"
    nodes.start(1)
