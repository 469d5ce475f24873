"""Applies random updates, policies, moves and plans to queues with messages, and compares each preview with the outcome.

`WARREN_SEEDS=FIRST-LAST` selects the seeds of the `scenarios` suite.
"""

import itertools
import math
import os
import random
from typing import NamedTuple

import pika
import pytest

from launcher import TIMEOUT_S, Node
from programs import warrenctl
from targets import eventually

FIRST_SEED, _, LAST_SEED = os.environ.get("WARREN_SEEDS", "2-20").partition("-")
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.suite("scenarios")) for seed in range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))]
STEPS = 30
#: Each queue has a dead-letter exchange of the same name, which leads to a later queue.
CHAIN = ["q0", "q1", "q2", "q3", "q4"]
#: Plans add and prune this queue. It has no binding, so a prune need not wait.
SPARE = "spare"
BODY_BYTES = 8
HOUR_MS = 3_600_000
DEAD_LETTER_EXCHANGE = "dead-letter-exchange"

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("seeded"), {"cluster.shards": 2}) as node:
        yield node


class Queue(NamedTuple):
    settings: dict
    bodies: set
    #: The bodies of the messages that have a TTL of their own.
    expiring: set
    #: The number of dead letters that wait for a full queue.
    waiting: int


class Operator:
    """Makes random changes in one virtual host. Each returns the preview that preceded it."""

    def __init__(self, seed, node, vhost, channel):
        self.random, self.node, self.api, self.vhost, self.channel = random.Random(seed), node, node.api(), vhost, channel
        self.numbers = itertools.count()
        #: The queue behind each exchange.
        self.targets = {}
        #: The exchanges for which each queue's dead letters may wait. They keep theirs if the queue loses it.
        self.exchanges = {}

    def post(self, *path, body, query=""):
        return self.api.request("POST", *path, body=body, query=query, timeout=TIMEOUT_S)[1]

    def limit(self):
        count = self.random.randrange(12)
        return self.random.choice([{}, {"max-length": count}, {"max-length-bytes": count * BODY_BYTES}])

    def arguments(self, name):
        settings = self.limit() | {"queue-type": self.random.choice(["classic", "quorum"])}
        if name in CHAIN[:-1] and self.random.random() < 0.6:
            settings[DEAD_LETTER_EXCHANGE] = name
        if self.random.random() < 0.3:
            settings["overflow"] = "reject-publish"
        return {f"x-{key}": value for key, value in settings.items()}

    def new_policy(self, is_operator=False):
        definition, names = self.limit() or {"max-length": 20}, [*CHAIN, SPARE]
        if not is_operator and self.random.random() < 0.5:
            definition, names = definition | {DEAD_LETTER_EXCHANGE: CHAIN[-2]}, CHAIN[:-1]
        return {
            "pattern": "|".join(self.random.sample(names, 2)),
            "apply-to": self.random.choice(["queues", "classic_queues", "quorum_queues"]),
            "priority": self.random.randrange(3),
            "definition": definition,
        }

    def plan(self):
        names = CHAIN + [SPARE] * self.random.randrange(2)
        targets = self.targets = {name: self.random.choice(CHAIN[number + 1 :]) for number, name in enumerate(CHAIN[:-1])}
        file = {
            "exchanges": [{"name": name, "type": "fanout"} for name in targets],
            "queues": [{"name": name, "arguments": self.arguments(name)} for name in names],
            "bindings": [{"source": name, "destination": target, "destination_type": "queue", "routing_key": ""} for name, target in targets.items()],
            "policies": [{"name": name} | self.new_policy() for name in self.random.sample("abc", self.random.randrange(3))],
        }
        plan = self.post("definitions", self.vhost, "plan", body=file, query="prune=true")
        self.post("definitions", self.vhost, "apply", body=file, query=f"prune=true&plan={plan['id']}&allow_loss={str(plan['needs_allow_loss']).lower()}")
        return plan

    def update(self):
        name = self.random.choice(CHAIN)
        arguments, path = self.arguments(name), ("queues", self.vhost, name, "update")
        body = {"arguments": arguments, "remove": [key for key in self.api.get(*path[:-1])["arguments"] if key not in arguments]}
        preview = self.post(*path, body=body, query="dry_run=true")
        self.post(*path, body=body, query="allow_loss=true")
        return preview

    def policy(self):
        kind, name = self.random.choice(["policies", "policies", "operator-policies"]), self.random.choice("abc")
        if name in [policy["name"] for policy in self.api.get(kind, self.vhost)] and self.random.random() < 0.5:
            preview = self.api.get(kind, self.vhost, name, "deletion-preview")
            self.api.delete(kind, self.vhost, name)
        else:
            policy = self.new_policy(is_operator=kind != "policies")
            preview = self.post(kind, self.vhost, name, "preview", body=policy)
            self.api.put(kind, self.vhost, name, body=policy)
        return preview

    def publish(self):
        for name in self.names():
            expiration = str(HOUR_MS) if self.random.random() < 0.2 else None
            for _ in range(self.random.choice([0, 3, 8])):
                self.channel.basic_publish("", name, b"%0*d" % (BODY_BYTES, next(self.numbers)), pika.BasicProperties(expiration=expiration))
            # A connection sees its own publishes.
            self.channel.queue_declare(name, passive=True)

    def names(self):
        return sorted(queue["name"] for queue in self.api.get("definitions", self.vhost)["queues"])

    def snapshot(self):
        """Waits for each queue before those that receive its dead letters."""
        return {name: eventually(lambda name=name: self.settled(name), TIMEOUT_S) for name in self.names()}

    def show(self, name):
        shown = self.api.get("queues", self.vhost, name)
        return {rule["key"]: rule["value"] for rule in shown["rules"]}, shown.get("messages_ready"), shown.get("messages_dead_lettering")

    def refuses(self, name):
        settings, ready, _ = self.show(name)
        limit = min(settings.get("max-length", math.inf), settings.get("max-length-bytes", math.inf) / BODY_BYTES)
        return "overflow" in settings and ready is not None and ready >= limit

    def settled(self, name):
        settings, ready, waiting = self.show(name)
        current = {settings[DEAD_LETTER_EXCHANGE]} if DEAD_LETTER_EXCHANGE in settings else set()
        self.exchanges[name] = current | self.exchanges.get(name, set()) if waiting else current
        if ready is None or (waiting and not any(self.refuses(self.targets[exchange]) for exchange in current or self.exchanges[name])):
            return None
        is_over = ready > settings.get("max-length", ready) or ready * BODY_BYTES > settings.get("max-length-bytes", ready * BODY_BYTES)
        if is_over and "overflow" not in settings:
            return None
        messages = self.api.request("GET", "queues", self.vhost, name, "messages", query="count=1000")[1]
        expiring = {message["payload"] for message in messages if "expiration" in message["properties"]}
        return Queue(settings, {message["payload"] for message in messages}, expiring, waiting)


def all_bodies(queues):
    return set().union(*(queue.bodies for queue in queues.values()))


def check_settings(preview, before, after):
    groups = [group for group in preview.get("settings", []) if group["kind"] == "queue"]
    announced = {name: group["settings"] for group in groups for name in group["names"]}
    for name in before.keys() & after.keys():
        old, new = before[name].settings, after[name].settings
        changes = {key: (old.get(key), new.get(key)) for key in old | new if old.get(key) != new.get(key)}
        listed = {row["key"]: tuple(row[side] and row[side]["value"] for side in ("before", "after")) for row in announced.get(name, [])}
        assert {key: values for key, values in listed.items() if key not in ("queue-type", "delivery-limit")} == changes, name


def check_messages(preview, before, after):
    losses = {row["name"]: row for row in preview["queues"]}
    dropped_max = pruned = sum(row["messages"] for row in preview.get("pruned", []))
    unread_max, arrivals_max = 0, sum(row["overflowed"] + row["at_risk"] for row in losses.values())
    assert pruned == sum(len(before[name].bodies) for name in before.keys() - after.keys())
    for name in before.keys() & after.keys():
        loss = losses.get(name, {})
        certain, at_risk = loss.get("overflowed", 0), loss.get("at_risk", 0)
        assert certain <= len(before[name].bodies - after[name].bodies) <= certain + at_risk, name
        if DEAD_LETTER_EXCHANGE not in after[name].settings:
            dropped_max += certain + at_risk
            if DEAD_LETTER_EXCHANGE in before[name].settings:
                assert len(after[name].expiring) <= loss.get("dropped_at_expiry", 0) + at_risk, name
        else:
            # Dead letters that wait cannot be read, so they look dropped.
            unread_max += min(arrivals_max, after[name].waiting)
    dropped = all_bodies(before) - all_bodies(after)
    assert len(dropped) <= dropped_max + unread_max
    assert preview.get("needs_allow_loss", True) or not dropped
    return len(dropped)


@pytest.mark.parametrize("seed", SEEDS)
def test_every_discard_was_announced(node, seed):
    vhost, dropped = f"seed{seed}", 0
    node.api().put("vhosts", vhost)
    with node.connect(vhost=vhost) as connection:
        operator = Operator(seed, node, vhost, connection.channel())
        operator.plan()
        for step in range(STEPS):
            operator.publish()
            before, action = operator.snapshot(), operator.random.choice(["plan", "update", "policy", "move"])
            print(f"step {step}: {action}")
            if action == "move":
                # Without --allow-loss, a move stops before it displaces a message.
                warrenctl(node, "message", "move", *operator.random.sample(CHAIN, 2), "--vhost", vhost, "--yes", status=None)
                assert all_bodies(operator.snapshot()) >= all_bodies(before)
                continue
            preview, after = getattr(operator, action)(), operator.snapshot()
            check_settings(preview, before, after)
            dropped += check_messages(preview, before, after)
    assert dropped, "no change dropped a message, so the seed proves little"
