"""Measures many subscribers on three freshly started nodes.

Run it on an idle machine, after a release build of `warren`:

    target/venv/bin/python tests/blackbox/measure/measure_subscribers.py idle --broker rabbitmq

- `idle`: the nodes' anonymous resident memory for each of 30,000 MQTT subscribers, with a clean session
  and its own topic at QoS 0.
- `storm`: 10,000 AMQP clients connect at once. Each declares an exclusive queue, binds it and consumes.
- `failover`, only for Warren: 10,000 MQTT devices with persistent sessions lose their node, and all reconnect to the
  others at once. Each must get one QoS 1 message that it had not acknowledged, and one that is published meanwhile.

A client that is refused or disconnected starts again after half a second. The exit status is 1 unless all clients finish.
Each process needs a little more than 10,000 open files. `cargo xtask bench` installs RabbitMQ.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import re
import resource
import selectors
import socket
import sys
import tempfile
import time
import uuid
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

from launcher import Cluster  # noqa: E402
from mqtt_client import CONNECT, PUBACK, SUBSCRIBE, Client, binary, packet  # noqa: E402
from ports import free_ports  # noqa: E402
from rabbitmq import RabbitMQ  # noqa: E402
from targets import HOST, REPOSITORY, eventually, has_preferred_leaders, listening_pid  # noqa: E402
from wire import PROTOCOL_HEADER, encode_method, method_frame  # noqa: E402

RETRY_S = 0.5
#: The clients of one process that connect at a time, where connecting is only the preparation.
WINDOW = 100
#: The time for which the nodes are idle before each reading of their memory.
IDLE_S = 10

#: The bytes that a client sends, and bytes that it then waits for.
Step = tuple[bytes, bytes]


@dataclass
class Addresses:
    amqp: int
    mqtt: int
    pid: int


@dataclass
class Subscriber:
    port: int
    steps: list[Step]
    #: The number of finished steps, and the input, of the current connection.
    done: int = 0
    received: bytes = b""


@dataclass
class Crowd:
    """Runs the steps of many subscribers in one thread, and keeps their connections open."""

    subscribers: list[Subscriber]
    sockets: list[socket.socket] = field(default_factory=list)
    retries: int = 0
    #: For each step, the time at which a subscriber last finished it.
    seconds: dict[int, float] = field(default_factory=dict)

    def run(self, window: int, timeout: float) -> None:
        started, waiting = time.monotonic(), deque((0.0, each) for each in self.subscribers)
        with selectors.DefaultSelector() as selector:
            while (waiting or selector.get_map()) and (now := time.monotonic()) < started + timeout:
                while waiting and waiting[0][0] <= now and len(selector.get_map()) < window:
                    subscriber, connection = waiting.popleft()[1], socket.socket()
                    connection.setblocking(False)
                    connection.connect_ex((HOST, subscriber.port))
                    selector.register(connection, selectors.EVENT_WRITE, subscriber)
                for key, events in selector.select(0.05):
                    try:
                        self.advance(selector, key, events, started)
                    except OSError:
                        selector.unregister(key.fileobj).fileobj.close()
                        key.data.done, key.data.received = 0, b""
                        waiting.append((time.monotonic() + RETRY_S, key.data))
                        self.retries += 1

    def advance(self, selector: selectors.BaseSelector, key: selectors.SelectorKey, events: int, started: float) -> None:
        connection, subscriber = key.fileobj, key.data
        if events & selectors.EVENT_WRITE:
            selector.modify(connection, selectors.EVENT_READ, subscriber)
            connection.sendall(subscriber.steps[0][0])
            return
        if not (data := connection.recv(4096)):
            raise ConnectionResetError
        subscriber.received += data
        while subscriber.steps[subscriber.done][1] in subscriber.received:
            self.seconds[subscriber.done] = time.monotonic() - started
            subscriber.done += 1
            if subscriber.done == len(subscriber.steps):
                self.sockets.append(selector.unregister(connection).fileobj)
                return
            if request := subscriber.steps[subscriber.done][0]:
                connection.sendall(request)

    def count_open(self) -> int:
        """Returns the number of subscribers that have finished, and are still connected."""
        count = 0
        for connection in self.sockets:
            try:
                while connection.recv(4096):
                    pass
            except BlockingIOError:
                count += 1
            except ConnectionError:
                continue
        return count


def mqtt_connect(number: int, is_clean: bool) -> bytes:
    head = binary("MQTT") + bytes([4, 0xC0 | 2 * is_clean, 0, 0])
    return packet(CONNECT << 4, head + binary(f"device-{number}") + binary("guest") * 2)


def mqtt_subscriber(port: int, number: int, qos: int) -> Subscriber:
    subscribe = packet(SUBSCRIBE << 4 | 2, b"\0\1" + binary(f"devices/{number}") + bytes([qos]))
    return Subscriber(port, [(mqtt_connect(number, is_clean=qos == 0), b"\x20\2"), (subscribe, b"\x90\3\0\1" + bytes([qos]))])


def amqp_subscriber(port: int, number: int) -> Subscriber:
    def call(channel: int, method: str, **arguments: object) -> Step:
        return method_frame(channel, method, **arguments), encode_method(f"{method}-ok")[:4]

    queue = f"subscriber-{number}"
    start_ok = method_frame(0, "connection.start-ok", mechanism="PLAIN", response=b"\0guest\0guest", locale="en_US")
    tune_ok = method_frame(0, "connection.tune-ok", channel_max=1, frame_max=131_072)
    request, reply = call(0, "connection.open", virtual_host="/")
    steps = [
        (PROTOCOL_HEADER, encode_method("connection.start")[:4]),
        (start_ok, encode_method("connection.tune")[:4]),
        (tune_ok + request, reply),
        call(1, "channel.open"),
        call(1, "queue.declare", queue=queue, exclusive=True),
        call(1, "queue.bind", queue=queue, exchange="amq.topic", routing_key=f"devices.{number}"),
        call(1, "basic.consume", queue=queue, no_ack=True),
    ]
    return Subscriber(port, steps)


def hold(port: int, numbers: range, timeout: float, pipe: Connection) -> None:
    """Connects idle subscribers. Reports their number then, and again when asked."""
    crowd = Crowd([mqtt_subscriber(port, number, qos=0) for number in numbers])
    crowd.run(WINDOW, timeout)
    pipe.send(len(crowd.sockets))
    pipe.recv()
    pipe.send(crowd.count_open())


def idle(nodes: list[Addresses], count: int, timeout: float) -> bool:
    def resident_kib() -> int:
        time.sleep(IDLE_S)
        return sum(int(Path(f"/proc/{node.pid}/status").read_text().split("RssAnon:")[1].split()[0]) for node in nodes)

    before, started, pipes = resident_kib(), time.monotonic(), []
    for index, node in enumerate(nodes):
        pipe, workers_end = multiprocessing.Pipe()
        multiprocessing.Process(target=hold, args=(node.mqtt, range(index, count, len(nodes)), timeout, workers_end), daemon=True).start()
        workers_end.close()
        pipes.append(pipe)
    print(f"{sum(pipe.recv() for pipe in pipes)} subscribed in {time.monotonic() - started:.1f} s", flush=True)
    after = resident_kib()
    for pipe in pipes:
        pipe.send(None)
    connected = sum(pipe.recv() for pipe in pipes)
    print(f"{connected} are connected; memory grew from {before >> 10} to {after >> 10} MiB: {(after - before) / connected:.1f} KiB each")
    return connected == count


def storm(nodes: list[Addresses], count: int, timeout: float) -> bool:
    crowd = Crowd([amqp_subscriber(nodes[number % len(nodes)].amqp, number) for number in range(count)])
    started, cpu_s = time.monotonic(), time.process_time()
    crowd.run(count, timeout)
    took, cpu_s, connected = time.monotonic() - started, time.process_time() - cpu_s, crowd.count_open()
    print(f"{connected} subscribed in {took:.1f} s: {connected / took:.0f}/s, with {crowd.retries} retries; the clients used {cpu_s:.1f} s of CPU time")
    return connected == count


def publish_to_all(port: int, count: int, payload: bytes) -> None:
    client = Client(port, "guest", version=4)
    for first in range(0, count, 1000):
        for packet_id in [client.start_publish(f"devices/{number}", payload) for number in range(first, min(first + 1000, count))]:
            client.acknowledgement(PUBACK, packet_id)
    client.drop()


def failover(cluster: Cluster, count: int, timeout: float) -> bool:
    def elections() -> int:
        return sum(int(re.findall(r"(?m)^warren_unplanned_elections_total (\d+)", node.metrics())[0]) for node in survivors)

    # The loss of the metadata leader is the worst case.
    victim = cluster.nodes[cluster.leader(1) - 1]
    survivors = [node for node in cluster.nodes if node is not victim]
    at_start, crowd = elections(), Crowd([mqtt_subscriber(victim.mqtt, number, qos=1) for number in range(count)])
    crowd.run(WINDOW, timeout)
    assert len(crowd.sockets) == count, f"only {len(crowd.sockets)} devices subscribed"
    print(f"{count} subscribed in {crowd.seconds[1]:.1f} s", flush=True)
    publish_to_all(victim.mqtt, count, b"before")
    api, session_present = survivors[0].api(), b"\x20\2\1\0"
    led = [api.get("cluster"), *api.get("ring")["placements"]]
    expected, earlier = sum(group["leader"] == victim.name for group in led), elections()
    steps = [[(mqtt_connect(number, is_clean=False), session_present), (b"", b"before"), (b"", b"meanwhile")] for number in range(count)]
    resumed = Crowd([Subscriber(survivors[number % 2].mqtt, each) for number, each in enumerate(steps)])
    killed = time.monotonic()
    cluster.kill(cluster.number_of(victim.name))
    for connection in crowd.sockets:
        connection.close()
    with ThreadPoolExecutor() as pool:
        publisher, delay = pool.submit(publish_to_all, survivors[0].mqtt, count, b"meanwhile"), time.monotonic() - killed
        resumed.run(count, timeout)
    for step, name in enumerate(["resumed their session", "have the earlier message", "have the later message"]):
        finished = sum(each.done > step for each in resumed.subscribers)
        print(f"{finished} of {count} {name}, the last {delay + resumed.seconds.get(step, timeout):.1f} s after the kill")
    held = elections() - earlier
    print(f"{resumed.retries} retries; {held} elections for the {expected} groups that the node led; {earlier - at_start} while subscribing")
    publisher.result()
    return resumed.count_open() == count and held <= expected


@contextlib.contextmanager
def rabbitmq_cluster(installed: Path, folder: Path) -> Iterator[list[Addresses]]:
    """Runs three nodes with Erlang's default schedulers, which share the first one's port mapper and cookie."""
    settings = "cluster_formation.peer_discovery_backend = classic_config\n"
    settings += "".join(f"cluster_formation.classic_config.nodes.{number} = rabbit{number}@localhost\n" for number in (1, 2, 3))
    # With the default backlog of 128, the clients would mostly wait to resend their SYN. Warren's is 4,096.
    settings += "tcp_listen_options.backlog = 4096\nmqtt.tcp_listen_options.backlog = 4096\n"
    (folder / ".erlang.cookie").touch(0o600)
    (folder / ".erlang.cookie").write_text(uuid.uuid4().hex)
    epmd, *ports = free_ports(4)
    nodes = []
    for number, port in enumerate(ports, 1):
        (own := folder / f"rabbit{number}").mkdir()
        nodes.append(RabbitMQ(installed, own, "[rabbitmq_management,rabbitmq_mqtt].", f"{settings}mqtt.listeners.tcp.1 = {HOST}:{port}\n"))
        nodes[-1].environment |= {
            "HOME": str(folder),
            "ERL_EPMD_PORT": str(epmd),
            "RABBITMQ_NODENAME": f"rabbit{number}@localhost",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
        }
    with contextlib.ExitStack() as stack:
        stack.enter_context(nodes[0].running("epmd"))
        for node in nodes:
            stack.enter_context(node.running("rabbitmq-server"))
        eventually(lambda: all(node.serves() for node in nodes), 300, "RabbitMQ serves")
        eventually(lambda: sum(node["running"] for node in nodes[0].api.get("nodes")) == 3, 60, "the nodes form a cluster")
        yield [Addresses(node.amqp, port, eventually(lambda port=port: listening_pid(port), 60)) for node, port in zip(nodes, ports)]


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenario", choices=["idle", "storm", "failover"])
    parser.add_argument("--broker", choices=["warren", "rabbitmq"], default="warren")
    parser.add_argument("--rabbitmq", type=Path, default=REPOSITORY / "target/packages/rabbitmq-server-4.2.5", help="RabbitMQ's installation")
    parser.add_argument("--count", type=int, help="the number of subscribers")
    parser.add_argument("--timeout", type=float, default=300, help="the seconds that the clients may take")
    options = parser.parse_args()
    if (options.scenario, options.broker) == ("failover", "rabbitmq"):
        parser.error("failover measures only Warren")
    count = options.count or (30_000 if options.scenario == "idle" else 10_000)
    measure = idle if options.scenario == "idle" else storm
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print(f"{options.scenario} on {options.broker}; load average {os.getloadavg()[0]:.1f}", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        if options.broker == "rabbitmq":
            with rabbitmq_cluster(options.rabbitmq.absolute(), Path(folder)) as nodes:
                return measure(nodes, count, options.timeout)
        with Cluster(Path(folder), protocols=True) as cluster:
            eventually(lambda: has_preferred_leaders(cluster.api(1).get("ring")), 60, "the leaders have settled")
            if options.scenario == "failover":
                return failover(cluster, count, options.timeout)
            return measure([Addresses(node.amqp, node.mqtt, cluster.pid(number)) for number, node in enumerate(cluster.nodes, 1)], count, options.timeout)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
