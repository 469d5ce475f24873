"""Frameworks that delay work with TTLs and dead letters, while one node of three is killed and comes back."""

import subprocess
import sys
import time

import pytest

from amqp import Connection
from own import own_cluster
from targets import eventually

PATIENCE_S = 90
DELAY_MS = 1500
APPLICATION = """
from celery import Celery, chord
from kombu import Exchange, Queue

app = Celery("shop", broker="amqp://guest:guest@{host}:{port}//", backend="file://{results}")
app.conf.task_queues = [Queue("celery", Exchange("tasks", "topic"), "celery", queue_arguments={{"x-queue-type": "quorum"}})]
app.conf.broker_transport_options = {{"confirm_publish": True}}

@app.task(name="double", bind=True)
def double(task, number):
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
    with own_cluster(tmp_path_factory.mktemp("nodes")) as cluster:
        yield cluster


def test_celery_retries_and_joins_through_its_delay_queues(cluster, tmp_path):
    host, port = cluster.amqp(1)
    (tmp_path / "shop.py").write_text(APPLICATION.format(host=host, port=port, results=tmp_path, patience=PATIENCE_S))
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"]
    with subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.DEVNULL) as worker:
        try:
            eventually(lambda: cluster.api(1).get("bindings", "/", "e", "celery_delayed_delivery", "e", "tasks"), PATIENCE_S, "the worker's bindings")
            with subprocess.Popen([sys.executable, "shop.py"], cwd=tmp_path, stdout=subprocess.PIPE, text=True) as caller:
                assert caller.stdout.readline() == "sent\n"
                cluster.restart(2)
                assert caller.stdout.read() == "20\n"
        finally:
            worker.kill()
    entered = cluster.api(1).get("exchanges", "/", "celery_delayed_27")["message_stats"]["publish_in"]
    assert entered >= 10, "the worker has waited by itself"


def test_a_queue_for_each_delay_hands_on_and_goes_away(cluster):
    """As Symfony's Messenger and Laravel's RabbitMQ queue do it."""
    arguments = {"x-message-ttl": DELAY_MS, "x-expires": DELAY_MS + 10_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
    queues = {f"delay.{number}" for number in range(12)}
    with Connection(cluster.amqp(1)) as connection:
        ch = connection.channel()
        ch.confirm_select()
        ch.queue_declare("jobs")
        ch.consume("jobs", no_ack=True)
        began = time.monotonic()
        for queue in queues:
            ch.queue_declare(queue, arguments=arguments)
            assert ch.routed("", queue, queue.encode())
        cluster.kill(3)
        missing = set(queues)
        while missing:
            [job] = ch.deliveries(1, PATIENCE_S)
            assert time.monotonic() - began >= DELAY_MS / 1000
            missing.discard(job.body.decode())
    cluster.start(3)
    eventually(lambda: queues.isdisjoint(queue["name"] for queue in cluster.api(1).get("queues")), PATIENCE_S, "the queues expire")
