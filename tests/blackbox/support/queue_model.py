"""Where RabbitMQ 4.2 puts messages, for the differential test.

Dead letters and deliveries follow a step at their own pace. The model tells the test how many to wait for, so that the next step meets both
brokers at rest. It also tells which steps to leave out: those with more than one right outcome, and those in which Warren means to differ.
What messages and answers look like it does not know: there the brokers are compared with each other.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Callable

QUEUES = ["a", "b", "c"]
#: Exchanges, with their queues. BY_KEY leads to the queues that a message's keys name.
BY_KEY, FANOUTS = "by-key", {"to-none": [], "to-a": ["a"], "to-b": ["b"], "to-c": ["c"], "to-bc": ["b", "c"]}
CHANNELS = CONFIRMED, OTHER, TRANSACTED = "confirmed", "other", "transacted"
#: A short time is over before the next step, a long one outlasts the test.
SHORT_MS, LONG_MS = 10, 600_000
POLICIES = USERS, OPERATORS = "policies", "operator-policies"
#: A policy with one of these keys passes over classic queues.
QUORUM_KEYS = {"delivery-limit", "dead-letter-strategy"}


class NotDrawn(Exception):
    """The step is left out, for this reason. It leaves the model half changed."""


def leave_out(condition: Any, reason: str) -> None:
    if condition:
        raise NotDrawn(reason)


@dataclass(eq=False)
class Message:
    size: int
    keys: list[str]
    blind: list[str]  # the keys of BCC
    priority: int | None
    short_lived: bool
    deaths: tuple[tuple[str, str], ...] = ()  # queue and reason, the latest first
    rekeyed: bool = False  # a dead-letter routing key has replaced all others
    counted: bool = False  # a quorum queue has counted a failed delivery
    failures: int = 0
    place: int = 0
    arrived: int = 0  # in this step


@dataclass(eq=False)
class Consumer:
    tag: str
    channel: str
    prefetch: float
    priority: int
    exclusive: bool


@dataclass(eq=False)
class Queue:
    name: str
    arguments: dict[str, Any]
    policies: dict[str, dict[str, Any]]  # definitions by their kind
    ready: list[Message] = field(default_factory=list)
    consumers: list[Consumer] = field(default_factory=list)
    active: Consumer | None = None

    @property
    def quorum(self) -> bool:
        return self.arguments["queue-type"] == "quorum"

    @property
    def rejects(self) -> bool:
        return self.rule("overflow", "drop-head") != "drop-head"

    def given(self, key: str) -> list[Any]:
        """What its arguments and policies say, the one that wins first."""
        policies = [self.policies[kind] for kind in (OPERATORS, USERS) if self.quorum or not QUORUM_KEYS & self.policies[kind].keys()]
        sources = [*policies, self.arguments] if self.quorum and key == "overflow" else [self.arguments, *policies]
        return [source[key] for source in sources if key in source]

    def rule(self, key: str, default: Any = None) -> Any:
        return next(iter(self.given(key)), default)

    def limit(self, key: str, default: float = inf) -> float:
        """The lowest one. A negative one is none."""
        return min((inf if value < 0 else value for value in self.given(key)), default=default)

    def too_long(self, *more: Message) -> bool:
        sizes = [message.size for message in (*self.ready, *more)]
        return len(sizes) > self.limit("max-length") or sum(sizes) > self.limit("max-length-bytes")

    def put(self, message: Message) -> None:
        def rank(each: Message) -> tuple[int, int]:
            if self.quorum:
                return (not each.failures, 0)
            return (-min(each.priority or 0, self.rule("max-priority", 0)), each.place)

        self.ready = sorted([*self.ready, message], key=rank)


@dataclass(eq=False)
class Held:
    """A delivery without an acknowledgement. Its name is its consumer's tag, or "get", and its number among those."""

    name: tuple[str, int]
    channel: str
    queue: Queue
    message: Message


@dataclass(eq=False)
class Event:
    """Something that reaches a queue, from the client or, because of another event, from a queue."""

    queue: Queue
    happen: Callable[[], None]
    cause: Event | None = None

    @property
    def sender(self) -> Queue | None:
        return self.cause and self.cause.queue

    def follows(self, other: Event) -> bool:
        return self.cause is not None and (self.cause is other or self.cause.follows(other))


class Model:
    """Has a method for each step of the test's client, with the same arguments."""

    def __init__(self) -> None:
        self.queues: dict[str, Queue] = {}
        self.policies = {name: {kind: {} for kind in POLICIES} for name in QUEUES}  # a Queue refers to those of its name
        self.types: dict[str, str] = {}
        self.held: list[Held] = []
        self.received: Counter[str] = Counter()  # by consumer
        self.deaths: Counter[str] = Counter()  # by queue, of those that have a dead-letter exchange
        self.uncommitted_publishes: list[tuple[list[Queue], Message]] = []
        self.uncommitted_settlements: list[tuple[list[Held], str]] = []
        self.steps = self.places = 0
        self.refused = False  # a queue has refused a publish
        self.closing = False  # a channel ends in this step
        self.events: deque[Event] = deque()
        self.event: Event | None = None

    def take(self, method: str, *arguments: Any) -> None:
        """A step, and all that comes of it."""
        self.steps += 1
        deaths, self.closing = self.deaths.total(), False
        getattr(self, method)(*arguments)
        self.run()
        for queue in list(self.queues.values()):
            if queue.limit("expires") <= SHORT_MS and not queue.consumers:
                leave_out(queue.quorum, "RabbitMQ takes seconds to expire a quorum queue")
                leave_out(self.deaths.total() > deaths, "dead letters race with a queue's expiry")
                self.delete(queue.name)

    # --- what the test asks ---

    def counts(self, name: str) -> dict[str, int]:
        """What a declare says of a queue."""
        queue = self.queues[name]
        holders = {held.name[0] for held in self.held if held.queue is queue}
        if queue.quorum and (holders - {consumer.tag for consumer in queue.consumers} or (queue.active and queue.consumers[1:])):
            return {"message_count": len(queue.ready)}  # RabbitMQ counts those holders as consumers, and leaves out those that wait
        return {"message_count": len(queue.ready), "consumer_count": len(queue.consumers)}

    def unsettled(self, channel: str) -> list[Held]:
        settled = [held for some, _ in self.uncommitted_settlements for held in some]
        return [held for held in self.held if held.channel == channel and held not in settled]

    def consumers(self) -> list[Consumer]:
        return [consumer for queue in self.queues.values() for consumer in queue.consumers]

    def has_young(self) -> bool:
        """Whether a short time to live may still be running."""
        ready = [message for queue in self.queues.values() for message in queue.ready]
        return any(map(self.is_young, ready + [held.message for held in self.held]))

    # --- steps ---

    def declare(self, name: str, arguments: dict[str, Any]) -> None:
        if name not in self.queues:
            leave_out(self.types.setdefault(name, arguments["queue-type"]) != arguments["queue-type"], "a name comes back with another type")
            self.queues[name] = Queue(name, arguments, self.policies[name])

    def try_declare(self, *_: Any) -> None:
        """Of a queue that is there, or is deleted at once: nothing changes."""

    def try_policy(self, *_: Any) -> None:
        """It matches no queue."""

    def delete(self, name: str) -> None:
        leave_out(any(self.queues.get(name) in targets for targets, _ in self.uncommitted_publishes), "a transaction's target is deleted")
        self.queues.pop(name, None)

    def policy(self, kind: str, name: str, definition: dict[str, Any]) -> None:
        """An empty definition deletes the policy."""
        queue = self.queues.get(name)
        ttl, rejected = (queue.limit("message-ttl"), queue.rejects) if queue else (inf, False)
        self.policies[name][kind] = definition
        if queue:
            leave_out(queue.quorum, "nothing tells when RabbitMQ's quorum queue has a new policy")
            leave_out(queue.rejects and not rejected and queue.too_long(), "a policy ends drop-head and sets a limit that is passed")
            has_messages = queue.ready or any(held.queue is queue for held in self.held)
            leave_out(has_messages and (ttl <= SHORT_MS) != (queue.limit("message-ttl") <= SHORT_MS), "a new time to live for old messages")
            self.tell(queue, lambda: self.shorten(queue))

    def purge(self, name: str) -> None:
        if queue := self.queues.get(name):
            queue.ready.clear()

    def publish(self, channel: str, key: str, body: bytes, properties: dict[str, Any]) -> None:
        headers = properties.get("headers", {})
        keys, blind = [key, *headers.get("CC", [])], headers.get("BCC", [])
        message = Message(len(body), keys, blind, properties.get("priority"), int(properties.get("expiration", LONG_MS)) <= SHORT_MS)
        targets = self.route(BY_KEY, keys + blind)
        if channel == TRANSACTED:
            self.uncommitted_publishes.append((targets, message))
        else:
            self.send(targets, message)

    def get(self, channel: str, name: str, no_ack: bool) -> None:
        queue = self.queues.get(name)
        if not queue or (queue.quorum and queue.rule("single-active-consumer")):
            self.reopen(channel)
        elif queue.ready:
            self.tell(queue, lambda: self.hand_out(queue, "get", channel, no_ack))

    def consume(self, channel: str, name: str, tag: str, prefetch: int | None, priority: int, exclusive: bool) -> None:
        """Without a prefetch, the consumer does not acknowledge."""
        queue = self.queues.get(name)
        leave_out(queue and queue.quorum and exclusive, "an exclusive consumer of a quorum queue")
        if not queue or any(each.exclusive for each in queue.consumers) or (exclusive and (queue.consumers or queue.rule("single-active-consumer"))):
            self.reopen(channel)
        else:
            self.tell(queue, lambda: queue.consumers.append(Consumer(tag, channel, prefetch or inf, priority, exclusive)))

    def cancel(self, _channel: str, tag: str) -> None:
        [(queue, consumer)] = [(queue, each) for queue in self.queues.values() for each in queue.consumers if each.tag == tag]
        self.tell(queue, lambda: queue.consumers.remove(consumer))

    def settle(self, channel: str, name: tuple[str, int] | None, how: str) -> None:
        """One delivery, or all of the channel: "ack", "requeue" or "discard"."""
        some = [held for held in self.unsettled(channel) if name in (None, held.name)]
        leave_out(name is None and how == "requeue" and any(held.queue.quorum for held in some), "basic.nack and the delivery count")
        if channel == TRANSACTED:
            self.uncommitted_settlements.append((some, how))
        else:
            self.release(some, how)

    def commit(self) -> None:
        publishes, settlements = self.uncommitted_publishes, self.uncommitted_settlements
        self.rollback()
        settled = [held.queue for some, _ in settlements for held in some]
        leave_out(any(queue.quorum and queue in settled for targets, _ in publishes for queue in targets), "settlements race with publishes")
        for targets, message in publishes:
            self.send(targets, message)
        for some, how in settlements:
            self.release(some, how)
        self.refused, before = False, self.received + self.deaths
        self.run()
        if self.refused:
            leave_out(bool(settled), "a failed commit has settlements, which RabbitMQ applies")
            leave_out(self.received + self.deaths != before, "messages race with the end of a channel")
            self.reopen(TRANSACTED)

    def rollback(self) -> None:
        self.uncommitted_publishes, self.uncommitted_settlements = [], []

    def reopen(self, channel: str) -> None:
        self.closing = True
        if channel == TRANSACTED:
            self.rollback()
        for queue in self.queues.values():
            queue.consumers = [consumer for consumer in queue.consumers if consumer.channel != channel]
        self.release(self.unsettled(channel), "requeue")
        for queue in self.queues.values():
            if queue.active and queue.active.channel == channel:
                self.tell(queue, lambda: None)

    # --- between queues ---

    def tell(self, queue: Queue, happen: Callable[[], None]) -> None:
        self.events.append(Event(queue, happen, self.event))

    def run(self) -> None:
        """Lets events happen until none is left."""
        past: list[Event] = []
        timed: list[Event] = []  # they have started a short time to live
        while self.events:
            self.event = event = self.events.popleft()
            for earlier in past:
                if earlier.queue is event.queue and not event.follows(earlier):
                    leave_out(earlier.sender is not event.sender, "two senders race for a queue")
                    leave_out(earlier in timed, "a message races with another's time to live")
            event.happen()
            if any(map(self.is_young, event.queue.ready)):
                timed.append(event)
            self.serve(event.queue)
            past.append(event)
        self.event = None

    def route(self, exchange: str, keys: list[str]) -> list[Queue]:
        return [queue for name, queue in self.queues.items() if name in FANOUTS.get(exchange, keys)]

    def send(self, targets: list[Queue], message: Message) -> None:
        for queue in targets:
            self.tell(queue, lambda queue=queue: self.arrive(queue, replace(message)))

    def release(self, some: list[Held], how: str) -> None:
        self.held = [held for held in self.held if held not in some or held.queue in self.queues.values()]
        for queue in self.queues.values():
            if its := [held for held in some if held.queue is queue]:
                self.tell(queue, lambda queue=queue, its=its: self.take_back(queue, its, how))

    def die(self, queue: Queue, message: Message, reason: str) -> None:
        if not queue.rule("dead-letter-exchange"):
            leave_out("dead-letter-exchange" in queue.policies[USERS], "Warren takes the dead-letter exchange from a policy that the queue skips")
            leave_out(self.event.sender or (queue.quorum and self.closing), "nothing tells when a message has come that dies without a dead letter")
            return
        limited = min(queue.limit("max-length"), queue.limit("max-length-bytes")) < inf
        leave_out(limited and queue.rejects and queue.rule("dead-letter-strategy") == "at-least-once", "nothing tells when a dead letter stops counting")
        leave_out(set(message.keys) & set(message.blind), "a key that is in BCC as well")
        self.deaths[queue.name] += 1
        deaths = ((queue.name, reason), *(death for death in message.deaths if death != (queue.name, reason)))
        reasons = [why for _, why in deaths] + ["rejected"]
        barred = [name for name, _ in deaths[: reasons.index("rejected")]]
        letter = replace(message, deaths=deaths, short_lived=False, failures=0)
        if key := queue.rule("dead-letter-routing-key"):
            letter.keys, letter.rekeyed = [key], True
        targets = self.route(queue.rule("dead-letter-exchange"), letter.keys + ([] if letter.rekeyed else letter.blind))
        self.send([target for target in targets if target.name not in barred], letter)

    # --- within a queue ---

    def is_young(self, message: Message) -> bool:
        return message.short_lived and message.arrived == self.steps

    def arrive(self, queue: Queue, message: Message) -> None:
        leave_out(queue.quorum and message.priority is not None, "priorities in a quorum queue")
        leave_out(queue.quorum and message.counted, "a delivery count from another queue")
        self.places += 1
        message.place, message.arrived = self.places, self.steps
        message.short_lived |= queue.limit("message-ttl") <= SHORT_MS
        leave_out(queue.quorum and queue.rejects and queue.too_long(message), "a full quorum queue that rejects publishes")
        leave_out(queue.rejects and queue.too_long(message) and self.taker(queue), "a message is too much for a queue, but not for its consumer")
        if not queue.rejects or not queue.too_long(message):
            queue.put(message)
            leave_out(message.short_lived and queue.ready[0] is message and queue.ready[1:], "a short-lived message gets to the head by its priority")
            if consumer := self.taker(queue):
                self.hand_out(queue, consumer.tag, consumer.channel, consumer.prefetch == inf)
            self.shorten(queue)
            return
        self.refused |= not message.deaths
        if queue.rule("overflow") == "reject-publish-dlx":
            self.die(queue, message, "maxlen")
        else:
            leave_out(message.deaths, "a dead letter that its target refuses")

    def take_back(self, queue: Queue, some: list[Held], how: str) -> None:
        priorities = {held.message.priority for held in some}
        leave_out(how == "discard" and queue.rule("max-priority") and len(priorities) > 1, "several priorities are rejected at once")
        for held in some:
            self.held.remove(held)
            message = held.message
            message.failures += 1
            message.counted |= queue.quorum
            if how == "discard":
                self.die(queue, message, "rejected")
            elif how == "requeue" and queue.quorum and message.failures > queue.limit("delivery-limit", 20):
                self.die(queue, message, "delivery_limit")
            elif how == "requeue":
                leave_out(queue.quorum and any(each.failures and each.place > message.place for each in queue.ready), "messages come back out of order")
                queue.put(message)
        if not queue.quorum and self.shorten(queue):
            leave_out(self.taker(queue), "a message is too much for a queue, but not for its consumer")

    def serve(self, queue: Queue) -> None:
        """Expires and delivers what is at the head."""
        self.activate(queue)
        while queue.ready:
            if queue.ready[0].short_lived:
                self.die(queue, queue.ready.pop(0), "expired")
            elif consumer := self.taker(queue):
                self.hand_out(queue, consumer.tag, consumer.channel, consumer.prefetch == inf)
            elif not self.shorten(queue):
                break

    def shorten(self, queue: Queue) -> int:
        dropped = 0
        leave_out(queue.quorum and queue.rejects and queue.too_long(), "a full quorum queue that rejects publishes")
        while not queue.rejects and queue.too_long():
            self.die(queue, queue.ready.pop(0), "maxlen")
            dropped += 1
        leave_out(queue.quorum and dropped > 1, "a quorum queue drops several messages at once")
        return dropped

    def holds(self, consumer: Consumer) -> int:
        return sum(held.name[0] == consumer.tag for held in self.held)

    def activate(self, queue: Queue) -> None:
        if not queue.rule("single-active-consumer"):
            return
        best = max(queue.consumers, key=lambda consumer: consumer.priority, default=None)
        if queue.active not in queue.consumers or (queue.quorum and best.priority > queue.active.priority and not self.holds(queue.active)):
            queue.active = best

    def taker(self, queue: Queue) -> Consumer | None:
        """Who gets the next message."""
        consumers = queue.consumers
        if queue.active:
            gives_way = queue.quorum and any(consumer.priority > queue.active.priority for consumer in consumers)
            consumers = [] if gives_way else [queue.active]
        free = sorted((each for each in consumers if self.holds(each) < each.prefetch), key=lambda each: -each.priority)
        leave_out(len(free) > 1 and free[0].priority == free[1].priority, "equal consumers take turns in any order")
        return free[0] if free else None

    def hand_out(self, queue: Queue, tag: str, channel: str, no_ack: bool) -> None:
        message = queue.ready.pop(0)
        self.received[tag] += 1
        if not no_ack:
            self.held.append(Held((tag, self.received[tag]), channel, queue, message))
