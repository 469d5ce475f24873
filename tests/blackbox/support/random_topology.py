"""A seeded random topology with messages, which is the same in every virtual host that it is built in.

It has three layers. Publishers reach the first, and each layer dead-letters into the next, so every
rejected message ends somewhere. Only the first layer has length limits, because the order in which
dead letters from different queues arrive is not defined.
"""

import random
from dataclasses import dataclass

from links import Site

LAYERS, QUEUES_PER_LAYER, MESSAGES = 3, 8, 150
KEYS = ["a", "b", "a.b", "b.c"]
HOUR_MS = 3_600_000
STANDARD_TYPES = ["direct", "fanout", "topic", "headers"]
#: Warren hashes differently, and chance differs anyway, so these never route dead letters.
CHOOSING_TYPES = ["x-consistent-hash", "x-modulus-hash", "x-random", "x-local-random"]
POLICY_KEYS = ["message-ttl", "expires", "max-length", "max-length-bytes", "dead-letter-exchange", "dead-letter-routing-key"]


@dataclass
class Queue:
    name: str
    layer: int
    kind: str


class RandomTopology:
    def __init__(self, seed: int, site: Site) -> None:
        self.random, self.site, self.channel = random.Random(seed), site, site.channel
        self.queues: list[Queue] = []
        self.exchanges: dict[int, list[str]] = {}
        for layer in reversed(range(LAYERS)):
            for number in range(QUEUES_PER_LAYER):
                self.declare_queue(f"q{layer}.{number}", layer)
            self.exchanges[layer] = []
            for kind in STANDARD_TYPES + (["x-recent-history", *CHOOSING_TYPES] if layer == 0 else []):
                self.declare_exchange(f"{kind}{layer}", kind, layer)
        for number in range(MESSAGES):
            self.publish(number)

    def names(self, layer: int) -> list[str]:
        return [queue.name for queue in self.queues if queue.layer == layer]

    def some(self, options: dict[str, list]) -> dict:
        """Chooses about a third of the keys, each with one of its values."""
        return {key: self.random.choice(values) for key, values in options.items() if self.random.random() < 0.35}

    def declare_queue(self, name: str, layer: int) -> None:
        kind = self.random.choice(["classic", "classic", "quorum", "quorum", *(["stream"] if layer == 0 else [])])
        settings = self.some({"max-age": ["1D"], "stream-max-segment-size-bytes": [100_000]}) if kind == "stream" else self.queue_settings(kind, layer)
        settings |= self.some({"queue-leader-locator": ["client-local", "balanced"]})
        policy = {key: settings.pop(key) for key in POLICY_KEYS if key in settings and self.random.random() < 0.3}
        # RabbitMQ refuses a dead-letter argument without the exchange's.
        if "dead-letter-exchange" in policy:
            policy |= {key: settings.pop(key) for key in ("dead-letter-routing-key", "dead-letter-strategy") if key in settings}
        if policy:
            self.site.api.put("policies", self.site.vhost, name, body={"pattern": f"^{name}$", "apply-to": "queues", "definition": policy})
        arguments = {f"x-{key}": value for key, value in settings.items()} | {"x-queue-type": kind}
        self.channel.queue_declare(name, durable=kind != "classic" or self.random.random() < 0.8, arguments=arguments)
        self.queues.append(Queue(name, layer, kind))

    def queue_settings(self, kind: str, layer: int) -> dict:
        options = {"expires": [HOUR_MS], "single-active-consumer": [True], "consumer-timeout": [HOUR_MS], "message-ttl": [HOUR_MS]}
        if kind == "classic":
            options |= {"max-priority": [3, 9], "queue-mode": ["lazy"], "queue-version": [2]}
        else:
            options |= {"delivery-limit": [5, -1], "quorum-initial-group-size": [1], "max-in-memory-length": [2]}
        if layer == 0:
            # A quorum queue overshoots a limit that rejects publishes by an amount that varies.
            overflow = ["drop-head", *(["reject-publish", "reject-publish-dlx"] if kind == "classic" else [])]
            options |= {"message-ttl": [HOUR_MS, HOUR_MS, 0], "max-length": [3, 10], "max-length-bytes": [500], "overflow": overflow}
        settings = self.some(options)
        if layer == LAYERS - 1 or self.random.random() < 0.15:
            return settings
        if self.random.random() < 0.7:
            return settings | {"dead-letter-exchange": self.random.choice(self.exchanges[layer + 1])} | self.some({"dead-letter-routing-key": KEYS})
        settings |= {"dead-letter-exchange": "", "dead-letter-routing-key": self.random.choice(self.names(layer + 1))}
        if kind == "quorum" and not {"max-length", "max-length-bytes"} & settings.keys():
            settings |= {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}
        return settings

    def declare_exchange(self, name: str, kind: str, layer: int) -> None:
        earlier = [other for other in self.exchanges[layer] if not other.startswith("x-")]
        self.channel.exchange_declare(name, kind, arguments=self.some({"alternate-exchange": earlier} if earlier else {}))
        is_by_chance = kind in CHOOSING_TYPES[1:]
        # RabbitMQ binds only classic queues to a local random exchange.
        names = [queue.name for queue in self.queues if queue.layer == layer and (kind != "x-local-random" or queue.kind == "classic")]
        for queue in self.random.sample(names, min(len(names), 1 if is_by_chance else 3)):
            self.channel.queue_bind(queue, name, *self.binding(kind))
        if earlier and kind in STANDARD_TYPES and self.random.random() < 0.5:
            self.channel.exchange_bind(self.random.choice(earlier), name, *self.binding(kind))
        self.exchanges[layer].append(name)

    def binding(self, kind: str) -> tuple[str, dict]:
        if kind == "headers":
            return "", {"x-match": self.random.choice(["all", "any"]), "colour": self.random.choice(["red", "blue"]), "size": 1}
        keys = {"topic": [*KEYS, "#", "a.*", "*.c"], "x-consistent-hash": ["1", "2"], "x-local-random": [""]}.get(kind, KEYS)
        return self.random.choice(keys), {}

    def publish(self, number: int) -> None:
        exchange = self.random.choice(["", *self.exchanges[0]])
        keys = KEYS if exchange else self.names(0)
        headers = self.some({"colour": ["red", "blue"], "size": [1, 2], "CC": [[key] for key in keys], "x-delivery-delay": [HOUR_MS]})
        # Blind copies do not cross, which matters only in a queue that dead-letters.
        if not exchange and self.random.random() < 0.3:
            exchange, keys = "", self.names(LAYERS - 1)
            headers |= {"CC": [], "BCC": [self.random.choice(keys)]}
        options = {"delivery_mode": [1, 2], "priority": [0, 2, 7], "expiration": [str(HOUR_MS)], "user_id": ["guest"], "reply_to": ["back"], "timestamp": [9]}
        properties = self.some(options) | {"message_id": str(number)}
        body = b"%d " % number * self.random.choice([1, 10, 50])
        self.channel.confirms([self.channel.publish(exchange, self.random.choice(keys), body, properties=properties, headers=headers or None)])
