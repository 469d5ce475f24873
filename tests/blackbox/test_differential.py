"""The same random steps on a real RabbitMQ and on Warren, and what a client observes of both.

`WARREN_SEEDS=100-600` runs other seeds than the first twenty. What must differ is not drawn: `tests/README.md` lists it.
"""

import os
import random
import time

import pytest

from amqp import ChannelClosed, Connection
from own import own_cluster
from rabbitmq import own_rabbitmq
from targets import HOST, eventually

pytestmark = pytest.mark.alone("a leader that is replaced for lack of time marks messages as redelivered")

FIRST, LAST = map(int, os.environ.get("WARREN_SEEDS", "1-20").split("-"))
STEPS = 40
PATIENCE_S = 10
SHORT_MS, LONG_MS = 10, 600_000
RULES = {
    "max-length": [1, 3, 6],
    "max-length-bytes": [25, 60],
    "message-ttl": [LONG_MS],
    "expires": [LONG_MS],
    "dead-letter-routing-key": ["died"],
}
OF_TYPES = {
    "classic": {"overflow": ["drop-head", "reject-publish", "reject-publish-dlx"], "max-priority": [1, 5]},
    "quorum": {"delivery-limit": [0, 2]},
}


def observed(message):
    """All of a message but its times of death."""
    headers = {name: value for name, value in message.headers.items() if name != "x-acquired-count"}
    for death in headers.get("x-death", []):
        del death["time"]
    return message.body, message.exchange, message.routing_key, message.redelivered, {**message.properties, "headers": headers}


class Client:
    """Uses one queue of one broker. Each step returns what was observed."""

    def __init__(self, address, api, queue):
        self.connection, self.api, self.queue, self.dead = Connection(address), api, queue, f"{queue}.dead"
        self.ch, self.held, self.letters = self.connection.channel(), [], []
        self.ch.confirm_select()
        self.ch.exchange_declare(self.dead, "fanout")
        self.ch.queue_declare(self.dead)
        self.ch.queue_bind(self.dead, self.dead)

    def declare(self, rules):
        arguments = {f"x-{key}": value for key, value in {**rules, "dead-letter-exchange": self.dead}.items()}
        try:
            return self.connection.channel().queue_declare(self.queue, arguments=arguments).queue
        except ChannelClosed as refusal:
            return refusal.code

    def policy(self, definition):
        return self.api.put("policies", "/", self.queue, body={"pattern": f"^{self.queue}$", "apply-to": "queues", "definition": definition})

    def publish(self, body, properties):
        outcome = self.ch.publish_confirmed("", self.queue, body, properties=properties).outcome
        if properties.get("expiration") == str(SHORT_MS):
            time.sleep(3 * SHORT_MS / 1000)  # its time to live goes by
        return outcome

    def get(self, no_ack):
        message = self.ch.get(self.queue, no_ack=no_ack)
        if message and not no_ack:
            self.held.append(message.delivery_tag)
        return message and observed(message)

    def consume(self):
        """The message at the head, if there is one, through a consumer that is cancelled then."""
        if not self.ch.exists(self.queue).message_count:
            return None
        self.ch.qos(1)
        tag = self.ch.consume(self.queue)
        [message] = self.ch.deliveries(1)
        self.ch.cancel(tag)
        self.held.append(message.delivery_tag)
        return observed(message)

    def settle(self, which, method, options):
        if self.held:
            getattr(self.ch, method)(self.held.pop(which % len(self.held)), **options)

    def purge(self):
        return self.ch.queue_purge(self.queue).message_count

    def state(self):
        """The queue's length, and its dead letters so far."""
        length = self.ch.exists(self.queue).message_count
        self.letters += map(observed, self.ch.drain(self.dead))
        return [length, *self.letters]


def steps(rng):
    """Names of a client's methods, with their arguments."""

    def some(choices):
        return {key: rng.choice(values) for key, values in choices.items() if rng.random() < 0.4}

    kind = rng.choice(["classic", "classic", "quorum"])
    rules = {"queue-type": kind, **some(RULES | OF_TYPES[kind])}
    properties = {"expiration": [str(SHORT_MS), str(LONG_MS)]}
    settlements = [("ack", {}), ("reject", {"requeue": True}), ("reject", {"requeue": False}), ("nack", {"requeue": False})]
    if kind == "classic":
        properties["priority"] = [0, 1, 3, 9]
        settlements.append(("nack", {"requeue": True}))
    if definition := some(RULES):
        yield "policy", definition
    yield "declare", rules
    for number in range(STEPS):
        weighted = [
            (20, ("publish", str(number).encode().ljust(rng.randrange(2, 20)), {"delivery_mode": 2, **some(properties)})),
            (10, ("get", rng.random() < 0.2)),
            (10, ("settle", rng.randrange(10), *rng.choice(settlements))),
            (3, ("consume",)),
            (2 * (kind == "classic"), ("policy", {"expires": LONG_MS, **some(RULES)})),
            (1, ("purge",)),
            (1, ("declare", rules | some(RULES))),
        ]
        yield rng.choices([step for _, step in weighted], [weight for weight, _ in weighted])[0]


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with own_rabbitmq("4.2.5", tmp_path_factory.mktemp("rabbitmq")) as rabbit, own_cluster(tmp_path_factory.mktemp("warren")) as cluster:
        yield [((HOST, rabbit.amqp), rabbit.api), (cluster.amqp(1), cluster.api(2))]


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_a_client_observes_the_same_as_on_rabbitmq(brokers, seed):
    rabbit, warren = (Client(address, api, f"q{seed}") for address, api in brokers)

    def alike():
        assert warren.state() == rabbit.state()
        return True

    with rabbit.connection, warren.connection:
        for number, (method, *arguments) in enumerate(steps(random.Random(seed))):
            print(method, *arguments)
            assert getattr(warren, method)(*arguments) == getattr(rabbit, method)(*arguments)
            if number or method != "policy":
                eventually(alike, PATIENCE_S, "equal lengths and dead letters")
