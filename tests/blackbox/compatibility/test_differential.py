"""The same random steps on a real RabbitMQ and on Warren, and what a client observes of both.

`WARREN_SEEDS=100-600` runs other seeds than the first ten. What must differ is not drawn: `crates/docs/reference/compatibility.md` lists it.
"""

import contextlib
import copy
import os
import random
import re
import time
from collections import Counter, defaultdict

import pytest

from amqp import ChannelClosed, Connection
from launcher import Cluster
from queue_model import BY_KEY, CHANNELS, CONFIRMED, FANOUTS, LONG_MS, OPERATORS, POLICIES, QUEUES, SHORT_MS, TRANSACTED, USERS, Model, NotDrawn
from rabbitmq import own_rabbitmq
from targets import HOST, ApiError, eventually

pytestmark = [pytest.mark.suite("rabbitmq"), pytest.mark.alone("a leader that is replaced for lack of time marks messages as redelivered")]

FIRST, LAST = map(int, os.environ.get("WARREN_SEEDS", "1-10").split("-"))
STEPS = 70
PATIENCE_S = 15
KEYS = [*QUEUES, "nowhere"]
EXCHANGES = [BY_KEY] * 3 + [*FANOUTS]
#: What arguments and both kinds of policies may say of any queue.
RULES = {
    "max-length": [0, 1, 2, 3, 6],
    "max-length-bytes": [25, 60],
    "message-ttl": [0, SHORT_MS, SHORT_MS, LONG_MS],
    "expires": [SHORT_MS, LONG_MS, LONG_MS, LONG_MS],
    "overflow": ["drop-head", "reject-publish", "reject-publish-dlx"],
}
DELIVERY_LIMIT = {"delivery-limit": [-1, 0, 0, 1, 2]}
STRATEGY = {"dead-letter-strategy": ["at-most-once", "at-least-once", "at-least-once"]}
OF_TYPES = {
    "classic": {"overflow": RULES["overflow"], "max-priority": [1, 5], "single-active-consumer": [True]},
    "quorum": {**DELIVERY_LIMIT, **STRATEGY, "single-active-consumer": [True]},
}
REJECTING = {"max-length": [0, 1, 2], "overflow": ["reject-publish", "reject-publish-dlx"]}
AT_LEAST_ONCE = {"dead-letter-strategy": ["at-least-once"], "overflow": ["reject-publish"]}
#: Some rules act only together, or after several steps, and would hardly ever do so by chance. So seeds take turns to favour a type of queue, some rules, and
#: the kind of policy that sets them; without one, arguments do.
THEMES = [
    ("quorum", {"delivery-limit": [0]}, USERS),
    ("classic", REJECTING, USERS),
    ("classic", REJECTING, OPERATORS),
    ("classic", {}, None),
    ("quorum", {"delivery-limit": [0]}, OPERATORS),
    ("quorum", AT_LEAST_ONCE, None),
    ("quorum", AT_LEAST_ONCE, USERS),
    ("classic", {"dead-letter-exchange": EXCHANGES}, USERS),
    ("classic", {}, None),
    ("classic", {}, None),
]
NO_COUNTS = [-1, "5", 1.5, True]
TOO_LONG_MS = 315_360_000_001
#: Values that are invalid, or belong to one type of queue, to streams or to nothing. The brokers alone judge them.
ODD_RULES = {
    "max-length": NO_COUNTS,
    "max-length-bytes": NO_COUNTS,
    "message-ttl": [*NO_COUNTS, TOO_LONG_MS],
    "expires": [*NO_COUNTS, 0, TOO_LONG_MS],
    "overflow": ["other", 1],
    "dead-letter-exchange": [1],
    "dead-letter-routing-key": [1, "a"],
    "dead-letter-strategy": ["other", 1, "at-most-once"],
    "delivery-limit": [-1, 1],
    "max-priority": [*NO_COUNTS, 0, 5, 256],
    "single-active-consumer": ["true", 1, False],
    "queue-type": ["other", 1],
    "queue-leader-locator": ["other", 1, "balanced"],
    "queue-master-locator": ["min-masters"],
    "queue-mode": ["lazy"],
    "queue-version": [2, 3, "2"],
    "quorum-initial-group-size": [-1, 0, 1, "3"],
    "max-in-memory-length": [-1, 5],
    "max-in-memory-bytes": [-1, 5],
    "max-age": ["1h"],
    "stream-max-segment-size-bytes": [1000],
    "initial-cluster-size": [1],
    "unknown": [1],
}
ODD = [{key: value} for key, values in ODD_RULES.items() for value in values]
#: Rules and flags. Each has one oddity: of two, a broker may name either.
ODD_DECLARES = [(odd, {}) for odd in ODD] + [({}, flags) for flags in ({"durable": False}, {"exclusive": True}, {"auto_delete": True})]
PROPERTIES = {"expiration": ["0", str(SHORT_MS), str(LONG_MS)], "priority": [0, 1, 3, 9]}
#: Every exchange leads to this queue as well, so that each death is seen.
WITNESS = "witness"


def observed(message):
    """All of a message but its times of death."""
    headers = {name: value for name, value in message.headers.items() if name != "x-acquired-count"}
    for death in headers.get("x-death", []):
        del death["time"]
    return message.body, message.exchange, message.routing_key, message.arguments.get("redelivered"), {**message.properties, "headers": headers}


class Client:
    """Uses the queues of one seed on one broker. Each step returns what was observed."""

    def __init__(self, address, api, seed):
        self.connection, self.api, self.prefix = Connection(address, timeout=PATIENCE_S), api, f"s{seed}."
        self.channels = {name: self.open(name) for name in CHANNELS}
        self.received, self.deaths, self.delivery_tags = Counter(), Counter(), {}
        self.witness = self.connection.channel()
        self.witness.queue_declare(self.named(WITNESS), durable=False, exclusive=True)
        self.witness.consume(self.named(WITNESS), no_ack=True)
        for exchange in [BY_KEY, *FANOUTS]:
            self.witness.exchange_declare(self.named(exchange), "topic" if exchange == BY_KEY else "fanout")
            self.witness.queue_bind(self.named(WITNESS), self.named(exchange), "#")

    def named(self, name):
        return self.prefix + name

    def open(self, name):
        ch = self.connection.channel()
        ch.call("tx.select" if name == TRANSACTED else "confirm.select")
        return ch

    def take(self, method, *arguments):
        """A step's answer, or its refusal: with the whole text of an invalid argument, else with the first clause."""
        try:
            return getattr(self, method)(*arguments)
        except ChannelClosed as refusal:
            self.channels = {name: self.open(name) if ch.number in self.connection.channel_closed else ch for name, ch in self.channels.items()}
            return refusal.code, refusal.text if " - invalid " in refusal.text else re.split("[:.] ", refusal.text)[0]
        except ApiError as refusal:
            return refusal.status

    def come_to_rest(self, model):
        """Waits for all that the model expects; the deliveries by their consumers, and the dead letters by their queues."""
        news = defaultdict(list)
        while self.deaths.total() < model.deaths.total():
            [letter] = self.witness.deliveries(1)
            queue = letter.headers["x-last-death-queue"].removeprefix(self.prefix)
            self.deaths[queue] += 1
            news[queue].append(observed(letter))
        assert self.deaths == model.deaths, news
        for consumer in model.consumers():
            for message in self.channels[consumer.channel].deliveries(model.received[consumer.tag] - self.received[consumer.tag], tag=consumer.tag):
                news[consumer.tag].append(self.receive(consumer.tag, message))
        for queue in QUEUES:
            if queue in model.queues:
                eventually(lambda: self.has(queue, model.counts(queue)), PATIENCE_S, f"{queue} has {model.counts(queue)}")
            else:  # a declare would keep it from expiring
                eventually(lambda: self.take("bind", queue), PATIENCE_S, f"{queue} is gone, and a binding refused")
        unexpected = [event for inbox in self.connection.inbox.values() for event in inbox if event.name == "basic.deliver"]
        assert not unexpected, unexpected
        return dict(news)

    def has(self, queue, counts):
        found = self.witness.exists(self.named(queue))
        assert counts.items() <= found.arguments.items(), found
        return True

    def receive(self, tag, message):
        self.received[tag] += 1
        self.delivery_tags[tag, self.received[tag]] = message.delivery_tag
        return observed(message)

    def with_names(self, rules):
        names = ("dead-letter-exchange", "dead-letter-routing-key")
        return {key: self.named(value) if key in names and isinstance(value, str) else value for key, value in rules.items()}

    def arguments(self, rules):
        return {f"x-{key}": value for key, value in self.with_names(rules).items()}

    @contextlib.contextmanager
    def spare_channel(self):
        ch = self.connection.channel()
        yield ch
        ch.close()

    # --- steps ---

    def declare(self, queue, rules):
        with self.spare_channel() as ch:
            ch.queue_declare(self.named(queue), arguments=self.arguments(rules))
        with contextlib.suppress(ChannelClosed):  # it may have expired already
            self.bind(queue)

    def try_declare(self, queue, rules, flags):
        with self.spare_channel() as ch:
            ch.queue_declare(self.named(queue), arguments=self.arguments(rules), **flags)
            if queue not in QUEUES:
                ch.queue_delete(self.named(queue))

    def bind(self, queue):
        with self.spare_channel() as ch:
            for exchange in [BY_KEY, *(name for name, queues in FANOUTS.items() if queue in queues)]:
                ch.queue_bind(self.named(queue), self.named(exchange), self.named(queue))

    def delete(self, queue):
        return self.witness.queue_delete(self.named(queue)).message_count

    def policy(self, kind, queue, rules):
        if not rules:
            return self.api.delete(kind, "/", self.named(queue))
        policy = {"pattern": f"^{self.named(queue)}$", "apply-to": "queues", "definition": self.with_names(rules)}
        return self.api.put(kind, "/", self.named(queue), body=policy)

    def try_policy(self, kind, rules):
        return self.policy(kind, "nowhere", rules)

    def purge(self, queue):
        with self.spare_channel() as ch:
            return ch.queue_purge(self.named(queue)).message_count

    def publish(self, channel, key, body, properties):
        ch = self.channels[channel]
        headers = {name: [self.named(each) for each in keys] for name, keys in properties["headers"].items()}
        if channel == TRANSACTED:
            ch.publish("", self.named(key), body, properties=properties, headers=headers, mandatory=True)
            ch.barrier()
            return None
        result = ch.publish_confirmed("", self.named(key), body, properties=properties, headers=headers)
        return result.outcome, [observed(message) for message in result.returned]

    def get(self, channel, queue, no_ack):
        message = self.channels[channel].get(self.named(queue), no_ack=no_ack)
        return message and self.receive("get", message)

    def consume(self, channel, queue, tag, prefetch, priority, exclusive):
        self.channels[channel].qos(prefetch or 0)
        return self.channels[channel].consume(self.named(queue), tag, no_ack=not prefetch, exclusive=exclusive, arguments={"x-priority": priority})

    def cancel(self, channel, tag):
        return self.channels[channel].cancel(tag).consumer_tag

    def settle(self, channel, name, how):
        ch = self.channels[channel]
        if how == "ack":
            ch.ack(self.delivery_tags[name] if name else 0, multiple=not name)
        elif name:
            ch.reject(self.delivery_tags[name], requeue=how == "requeue")
        else:
            ch.nack(0, multiple=True, requeue=how == "requeue")
        ch.barrier()

    def commit(self):
        ch = self.channels[TRANSACTED]
        ch.call("tx.commit")
        return [observed(ch.wait("basic.return")) for _ in ch.quiet(0, "basic.return")]

    def rollback(self):
        self.channels[TRANSACTED].call("tx.rollback")

    def reopen(self, channel):
        self.channels[channel].close()
        self.channels[channel] = self.open(channel)


def draw(rng, model, theme):
    """The name of a step, with its arguments."""
    favoured_type, favoured_rules, favoured_policy = theme
    # Other rules would mostly act before the favoured ones, or win over them.
    share = 0.4 if favoured_rules else 1

    def some(choices, chance=0.25):
        return {key: rng.choice(values) for key, values in choices.items() if rng.random() < chance}

    def new_rules():
        kind = rng.choice([favoured_type] * (4 if favoured_rules else 1) + [*OF_TYPES])
        exchange = some({"dead-letter-exchange": EXCHANGES}, 0.3 if "dead-letter-exchange" in favoured_rules else 0.8)
        key = some({"dead-letter-routing-key": KEYS}) if exchange else {}
        favoured = some(favoured_rules, 1) if kind == favoured_type and not favoured_policy else {}
        return {"queue-type": kind, **exchange, **key, **some(RULES, 0.25 * share), **some(OF_TYPES[kind], 0.4 * share), **favoured}

    def policy(kind=None):
        kind = kind or rng.choice([USERS, USERS, OPERATORS])
        rules = some(RULES, 0.25 * share) | some(DELIVERY_LIMIT, 0.2 * share)
        if kind == USERS:
            rules |= some({"dead-letter-exchange": EXCHANGES}, 0.5) | some({"dead-letter-routing-key": KEYS}) | some(STRATEGY, 0.1 * share)
        if kind == favoured_policy:
            rules |= some(favoured_rules, 1)
        return "policy", kind, queue, {} if model.policies[queue][kind] and rng.random() < 0.2 else rules

    def odd_declare():
        odd, flags = rng.choice(ODD_DECLARES)
        if queue in model.queues and rng.random() < 0.4:
            return "try_declare", queue, rules | odd, flags
        return "try_declare", f"odd{model.steps}", {"queue-type": rng.choice([*OF_TYPES]), **some(RULES), "expires": LONG_MS, **odd}, flags

    queue, channel = rng.choice(QUEUES), rng.choice([CONFIRMED, *CHANNELS])
    if queue not in model.queues and rng.random() < 0.9:
        if favoured_policy and not model.policies[queue][favoured_policy]:
            return policy(favoured_policy)
        return policy() if rng.random() < 0.3 else ("declare", queue, new_rules())
    rules = model.queues[queue].arguments if queue in model.queues else new_rules()
    body = str(model.steps).encode().ljust(rng.randrange(2, 20))
    others = rng.sample([key for key in KEYS if key != queue], 3)
    copies = some({"CC": [others[:1], others[:2], [queue]], "BCC": [others[2:]]}, 0.2)
    held, consumers = model.unsettled(channel), model.consumers()
    weighted = [
        (30, lambda: ("publish", channel, queue, body, {"delivery_mode": 2, "headers": copies, **some(PROPERTIES)})),
        (10, lambda: ("get", channel, queue, rng.random() < 0.2)),
        (25 * bool(held), lambda: ("settle", channel, rng.choice(held).name, rng.choice(["ack", "requeue", "requeue", "discard", "discard"]))),
        (5 * bool(held), lambda: ("settle", channel, None, rng.choice(["ack", "requeue", "discard"]))),
        (7, lambda: ("consume", channel, queue, f"c{model.steps}", rng.choice([1, 1, 1, 2, 2, 3, None]), rng.choice([-1, 0, 0, 5]), rng.random() < 0.1)),
        (len(consumers), lambda: ("cancel", (consumer := rng.choice(consumers)).channel, consumer.tag)),
        (4 * len(model.uncommitted_publishes + model.uncommitted_settlements), lambda: (rng.choice(["commit"] * 4 + ["rollback"]),)),
        (2, lambda: ("reopen", channel)),
        (4, policy),
        (6, odd_declare),
        (2, lambda: ("try_policy", rng.choice(POLICIES), rng.choice(ODD))),
        (2, lambda: ("declare", queue, rng.choice([rules, rules | some(RULES), new_rules()]))),
        (1, lambda: (rng.choice(["purge", "delete"]), queue)),
    ]
    return rng.choices([step for _, step in weighted], [weight for weight, _ in weighted])[0]()


def steps(seed):
    """Steps, each with the model after it. The last ones look at what is left in the queues."""
    rng, model = random.Random(seed), Model()

    def is_taken(step):
        nonlocal model
        with contextlib.suppress(NotDrawn):
            trial = copy.deepcopy(model)
            trial.take(*step)
            model = trial
            return True
        return False

    while model.steps < STEPS:
        if is_taken(step := draw(rng, model, THEMES[seed % len(THEMES)])):
            yield step, model
    for name, queue in list(model.queues.items()):
        for _ in queue.ready:
            if is_taken(step := ("get", CONFIRMED, name, True)):
                yield step, model


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with own_rabbitmq("4.2.5", tmp_path_factory.mktemp("rabbitmq")) as rabbit, Cluster(tmp_path_factory.mktemp("warren")) as cluster:
        yield [((HOST, rabbit.amqp), rabbit.api), (cluster.amqp(1), cluster.api(2))]


@pytest.mark.parametrize("kind", OF_TYPES)
def test_odd_declares_are_answered_as_on_rabbitmq(brokers, kind):
    """Each one by itself: ten seeds draw only some."""
    rabbit, warren = (Client(address, api, kind) for address, api in brokers)
    with rabbit.connection, warren.connection:
        for number, (odd, flags) in enumerate(ODD_DECLARES):
            step = "try_declare", f"odd{number}", {"queue-type": kind, **odd}, flags
            assert warren.take(*step) == rabbit.take(*step), step


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_a_client_observes_the_same_as_on_rabbitmq(brokers, seed):
    rabbit, warren = (Client(address, api, seed) for address, api in brokers)
    with rabbit.connection, warren.connection:
        for step, model in steps(seed):
            print(*step)
            assert warren.take(*step) == rabbit.take(*step)
            expected = rabbit.come_to_rest(model)  # if this fails, the model is wrong
            assert warren.come_to_rest(model) == expected
            if model.has_young():
                time.sleep(2 * SHORT_MS / 1000)  # its time to live goes by
