"""Restores a random backup into a cluster that has changed and is in use, and compares the dry run with the outcome.

`WARREN_SEEDS=FIRST-LAST` selects the seeds of the `scenarios` suite.
"""

import contextlib
import json
import os
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from backups import STREAM, confirming, create, restore
from launcher import TIMEOUT_S, Cluster
from targets import eventually

FIRST_SEED, _, LAST_SEED = os.environ.get("WARREN_SEEDS", "3-20").partition("-")
SEEDS = [1, 2, *(pytest.param(seed, marks=pytest.mark.suite("scenarios")) for seed in range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))]
NAMES = [f"q{number}" for number in range(10)]
CAUSES = ("overflowed", "expired", "truncated", "dead_lettering")
RECENT_MAX = 30
#: Both get every dead letter.
DEAD_LETTER_QUEUES = {"audit": {}, "recent": {"x-max-length": RECENT_MAX}}
TYPES = [{}, {"x-max-priority": 3}, {"x-queue-type": "quorum"}, STREAM | {"x-stream-max-segment-size-bytes": 200}]
LIMITS = [{}, {"max-length": 4}, {"max-length": 12}, {"max-length-bytes": 300}, {"max-length": 6, "overflow": "reject-publish"}]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("seeded"), 3, shards=3) as cluster:
        cluster.settle()
        yield cluster


class Tenant:
    """Makes random changes in one virtual host."""

    def __init__(self, seed, api, vhost, channel):
        self.random, self.api, self.vhost, self.channel = random.Random(seed), api, vhost, channel
        self.streams = set()

    def declare(self, name):
        arguments = self.random.choice(TYPES)
        if STREAM.items() <= arguments.items():
            self.streams.add(name)
        else:
            self.streams.discard(name)
            arguments = arguments | {f"x-{key}": value for key, value in self.random.choice(LIMITS).items()}
            # Otherwise an expired message stays until it reaches the head.
            arguments |= {"x-expiry": "exact"} | self.random.choice([{}, {"x-dead-letter-exchange": "dlx"}])
        self.channel.queue_declare(name, auto_delete="x-queue-type" not in arguments and self.random.random() < 0.2, arguments=arguments)
        self.channel.queue_bind(name, "amq.direct", name)

    def publish(self, name, label, **properties):
        messages = [(f"{label} {self.random.random()}".ljust(self.random.randrange(80)).encode(), self.random.randrange(4)) for _ in range(self.random.choice([0, 2, 9]))]
        self.channel.confirms([self.channel.publish("", name, body, properties={"priority": priority, **properties}) for body, priority in messages], TIMEOUT_S)

    def change_policies(self):
        for policy in self.api.get("policies", self.vhost):
            self.api.delete("policies", self.vhost, policy["name"])
        for number in self.random.sample(range(4), 2):
            body = {"pattern": "|".join(self.random.sample(NAMES, 4)), "definition": self.random.choice(LIMITS[1:]), "priority": number}
            self.api.put("policies", self.vhost, f"p{number}", body=body)

    def publish_expiring(self, name):
        """Unacknowledged messages stay in their queue beyond their deadline."""
        consumer = self.channel.consume(name)
        if self.random.random() < 0.5:
            self.publish(name, "expiring", expiration="1")
        else:
            self.api.put("policies", self.vhost, name, body={"pattern": name, "definition": {"message-ttl": 1}, "priority": 9})
            self.publish(name, "expiring")
        self.channel.cancel(consumer)

    def fill(self):
        kind = self.random.choice(["fanout", "topic", "headers"])
        self.channel.exchange_declare("dlx", kind)
        for name, arguments in DEAD_LETTER_QUEUES.items():
            self.channel.queue_declare(name, arguments=arguments)
            self.channel.queue_bind(name, "dlx", "*")
        self.change_policies()
        for name in NAMES[:8]:
            self.declare(name)
            self.publish(name, "saved")
            # Unacknowledged messages let a queue exceed its limits.
            for _ in range(0 if name in self.streams else self.random.randrange(4)):
                self.channel.get(name, no_ack=False)
            self.publish(name, "saved")
            if name not in self.streams and not self.api.get("queues", self.vhost, name)["auto_delete"] and self.random.random() < 0.5:
                self.publish_expiring(name)

    def change(self):
        self.change_policies()
        for name in NAMES:
            change = self.random.choice(["keep", "purge", "delete", "delete", "replace"]) if name in NAMES[:8] else "replace"
            if change in ("delete", "replace"):
                self.channel.queue_delete(name)
            if change == "replace":
                self.declare(name)
            if change == "purge" and name not in self.streams:
                self.channel.queue_purge(name)
            if change != "delete":
                self.publish(name, "live")
        self.settled_lengths()
        if self.random.random() < 0.5:
            self.channel.exchange_delete("dlx")
        for name in self.random.sample(sorted(DEAD_LETTER_QUEUES), self.random.randrange(3)):
            self.channel.queue_delete(name)

    def lengths(self):
        return {row["name"]: row["messages"] for row in self.api.get("queues", self.vhost) if row["name"] != "busy"}

    def settled_lengths(self):
        """A stream logs its retention after the confirm, so this waits for one more commit of each."""
        for name in self.streams & set(self.lengths()):
            self.api.put("streams", self.vhost, name, "offsets", "barrier", body={"offset": 0})
        eventually(lambda: not any(row.get("messages_dead_lettering") for row in self.api.get("queues", self.vhost)), TIMEOUT_S, "the dead letters arrive")
        return self.lengths()

    def objects(self):
        return {(kind, row.get("name", row.get("destination"))): row for kind, rows in self.api.get("definitions", self.vhost).items() if isinstance(rows, list) for row in rows}


@contextlib.contextmanager
def in_use(node, vhost):
    """Checks that every message that a client sends through the queue "busy" arrives at once."""
    done = threading.Event()

    def run():
        with confirming(node, vhost) as channel:
            while not done.is_set():
                assert channel.routed("", "busy", b"ping") and channel.get("busy").body == b"ping"

    with ThreadPoolExecutor(1) as pool:
        client = pool.submit(run)
        try:
            yield
        finally:
            done.set()
        client.result()


@pytest.mark.parametrize("seed", SEEDS)
def test_dry_run_equals_the_outcome(tmp_path, brokers, seed):
    node, vhost = brokers.nodes[seed % 3], tmp_path.name
    node.api().put("vhosts", vhost)
    with confirming(node, vhost) as channel:
        tenant = Tenant(seed, node.api(), vhost, channel)
        channel.queue_declare("busy")
        tenant.fill()
        saved = tenant.settled_lengths()
        total = create(node, tmp_path, "--vhost", vhost)["messages"]
        channel.nack(0, multiple=True)
        tenant.change()
        live, before = tenant.settled_lengths(), tenant.objects()
        options = ["-o", "json", *["--append"] * (seed % 2)]

        with in_use(brokers.nodes[0], vhost):
            preview = json.loads(restore(node, tmp_path, *options, "--skip-conflicts", "--dry-run").stdout)
            if conflicts := [row["object"] for row in preview["skipped"] if "temporary" not in row["reason"]]:
                errors = restore(node, tmp_path, *options, status=65).stderr
                assert all(conflict in errors for conflict in conflicts)
            assert (tenant.lengths(), tenant.objects()) == (live, before)
            assert json.loads(restore(node, tmp_path, *options, "--skip-conflicts").stdout) == preview

        assert sum(preview[f"messages_{fate}"] for fate in ("remaining", "skipped", *CAUSES)) == total
        removed = {row["name"]: sum(row[cause] for cause in CAUSES) for row in preview["removed"]}
        dead_letters = sum(removed[row["name"]] for row in preview["removed"] if row["dead_letter_exchange"])
        saved |= {row["name"]: row["messages"] for row in preview["removed"]}
        skipped = {name for name in saved if any(row["messages"] and f"'{name}' in" in row["object"] for row in preview["skipped"])}
        expected = Counter(live) + Counter({name: length - removed.get(name, 0) for name, length in saved.items() if name not in skipped})
        expected += Counter(audit=dead_letters, recent=min(dead_letters, RECENT_MAX))
        print(f"seed {seed}: {dead_letters} dead letters, {preview['messages_expired']} expired, {len(conflicts)} conflicts")

        def has_previewed_lengths():
            assert Counter(tenant.lengths()) == expected, (saved, live, preview)
            return True

        eventually(has_previewed_lengths, TIMEOUT_S)
        # A queue that had live messages loses none, so it has nothing to drop.
        assert not any(live.get(row["name"]) and row["overflowed"] for row in preview["removed"])
        assert not live.get("recent") or live["recent"] + dead_letters <= RECENT_MAX
        after, changes = tenant.objects(), preview["definitions"]["preview"]
        assert (changes["added"], changes["changed"], changes["queues"]) == (len(after) - len(before), sum(after[key] != row for key, row in before.items()), [])
    node.api().delete("vhosts", vhost)
