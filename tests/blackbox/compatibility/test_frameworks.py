"""Frameworks that delay work with TTLs and dead letters, while one node of three is killed and comes back."""

import itertools
import subprocess
import sys
import time

import pytest

from amqp import Connection
from launcher import Cluster
from targets import eventually

pytestmark = pytest.mark.suite("frameworks")

PATIENCE_S = 90
DELAY_MS = 2000
PERSISTENT = {"delivery_mode": 2}
APPLICATION = """
from celery import Celery, chord
from kombu import Exchange, Queue

app = Celery("shop", broker="{urls}", backend="file://{results}")
app.conf.task_queues = [Queue("celery", Exchange("tasks", "topic"), "celery", queue_arguments={{"x-queue-type": "quorum"}})]
app.conf.broker_transport_options = {{"confirm_publish": True}}

@app.task(name="double", bind=True)
def double(task, number):
    assert task.request.delivery_info["exchange"].startswith("celery_delayed"), "the worker has waited by itself"
    if not task.request.retries:
        raise task.retry(countdown=2)
    return 2 * number

@app.task(name="total")
def total(numbers):
    return sum(numbers)

if __name__ == "__main__":
    result = chord(double.s(number).set(countdown=2) for number in range(5))(total.s())
    print("sent", flush=True)
    print(result.get({patience}))
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("nodes")) as cluster:
        yield cluster


def test_celery_retries_and_joins_through_its_delay_queues(cluster, tmp_path):
    """The worker begins at the first node, and loses it while the tasks wait."""
    urls = ";".join(f"amqp://guest:guest@{host}:{port}//" for host, port in map(cluster.amqp, cluster.all()))
    (tmp_path / "shop.py").write_text(APPLICATION.format(urls=urls, results=tmp_path, patience=PATIENCE_S))
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"]
    with subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.DEVNULL) as worker:
        try:
            eventually(lambda: cluster.api(1).get("bindings", "/", "e", "celery_delayed_delivery", "e", "tasks"), PATIENCE_S, "the worker's bindings")
            with subprocess.Popen([sys.executable, "shop.py"], cwd=tmp_path, stdout=subprocess.PIPE, text=True) as caller:
                assert caller.stdout.readline() == "sent\n"
                [consumer] = eventually(lambda: cluster.api(1).get("queues", "/", "celery")["consumer_details"], PATIENCE_S, "the worker consumes")
                assert consumer["channel_details"]["node"] == "node1"
                cluster.restart(1)
                assert caller.stdout.read() == "20\n"
        finally:
            worker.kill()


def delay_as_symfony(ch, queue, job):
    """A job with a `DelayStamp` goes on to the transport's exchange."""
    send_as_symfony(ch, f"delay_{queue}__{DELAY_MS}_delay", queue, "", job)


def retry_as_symfony(ch, queue, job):
    """A job that has failed is published anew with the headers that it came with, and goes on to its own queue alone."""
    delay = f"delay_{queue}_{queue}_{DELAY_MS}_retry"
    death = {"count": 1, "reason": "expired", "queue": delay, "exchange": "delays", "routing-keys": [delay]}
    send_as_symfony(ch, delay, "", queue, job, headers={"x-death": [death]})


def send_as_symfony(ch, delay, exchange, key, job, headers=None):
    """Messenger's AMQP transport declares and binds its delay queue before each publish."""
    ch.queue_declare(delay, arguments=delaying(DELAY_MS + 10_000, exchange, key))
    ch.queue_bind(delay, "delays", delay)
    assert ch.routed("delays", delay, job, properties=PERSISTENT, headers=headers)


def delay_as_laravel(ch, queue, job):
    """Its RabbitMQ queue looks for the job's queue, and declares its delay queue before each publish."""
    delay = f"{queue}.delay.{DELAY_MS}"
    ch.exists(queue)
    ch.queue_declare(delay, arguments=delaying(2 * DELAY_MS, "", queue))
    assert ch.routed("", delay, job, properties=PERSISTENT, headers={"laravel": {"attempts": 0}})


def delaying(expires_ms, exchange, key):
    return {"x-message-ttl": DELAY_MS, "x-expires": expires_ms, "x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key}


def test_delay_queues_hand_on_while_they_are_declared_again_and_then_go_away(cluster):
    """Laravel's delay queues would expire with the second round's jobs, if declares did not renew them."""
    queues = [f"jobs{number}" for number in range(6)]  # so many that each node leads some of their delay queues
    with Connection(cluster.amqp(1), timeout=PATIENCE_S) as connection:
        ch = connection.channel()
        ch.confirm_select()
        ch.exchange_declare("delays")
        for queue in queues:
            ch.exchange_declare(queue, "fanout")
            ch.queue_declare(queue)
            ch.queue_bind(queue, queue)
            ch.consume(queue, queue, no_ack=True)
        for number, meanwhile in enumerate([cluster.kill, cluster.start, lambda _: None]):
            due = {}
            for queue, delay in itertools.product(queues, [delay_as_symfony, retry_as_symfony, delay_as_laravel]):
                job = f"{number} {delay.__name__}".encode()
                due[queue, job] = time.monotonic() + DELAY_MS / 1000
                delay(ch, queue, job)
            meanwhile(3)
            while due:
                [job] = ch.deliveries(1)
                assert time.monotonic() >= due.pop((job.consumer_tag, job.body), 0)  # a job may come twice
    # Symfony's stay for ten seconds more.
    eventually(lambda: not any(".delay." in queue["name"] for queue in cluster.api(1).get("queues")), PATIENCE_S, "Laravel's queues expire")
