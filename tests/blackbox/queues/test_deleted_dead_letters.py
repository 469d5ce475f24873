"""The pending dead letters of a deleted queue."""

import pytest

from chunks import findings, leader, metric
from launcher import Cluster, logged
from links import Site, numbered, until
from targets import eventually

pytestmark = pytest.mark.timeout(240)

FULL = {"x-max-length": 1, "x-overflow": "reject-publish"}
BODIES = {b"%d" % number for number in range(5)}


def hold_dead_letters(node, source, bodies, vhost="/"):
    """Declares `source`, whose dead letters wait for the full queue `SOURCE.dead`. One more message stays ready."""
    with node.connect(vhost=vhost) as connection:
        channel, target = connection.channel(), f"{source}.dead"
        channel.confirm_delivery()
        channel.queue_declare(source, durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target})
        channel.queue_declare(target, durable=True, arguments=FULL)
        channel.basic_publish("", target, b"filler")
        for body in bodies:
            channel.basic_publish("", source, body)
            channel.basic_reject(channel.basic_get(source)[0].delivery_tag, requeue=False)
        eventually(lambda: node.api().get("queues", vhost, source).get("messages_dead_lettering") == len(bodies), 30, "the dead letters wait")
        channel.basic_publish("", source, b"ready")


def assert_dead_letters_arrive(node, source):
    missing = set(BODIES)
    with node.connect() as connection:
        channel = connection.channel()
        for method, properties, body in channel.consume(f"{source}.dead", inactivity_timeout=30):
            assert method, f"{missing} from {source} never arrived"
            channel.basic_ack(method.delivery_tag)
            if body != b"filler":
                assert body in BODIES and properties.headers["x-first-death-queue"] == source
                missing.discard(body)
            if not missing:
                return


def test_dead_letters_survive_deletion_election_and_restart(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster:
        cluster.settle()
        for source in ("before", "during", "restart"):
            hold_dead_letters(cluster.nodes[0], source, BODIES)
        failed = leader(cluster, "before")
        survivor = cluster.nodes[failed % 3]
        for source in ("before", "restart"):
            survivor.api().delete("queues", "/", source)
        cluster.kill(failed)
        survivor.api().delete("queues", "/", "during")
        for source in ("before", "during"):
            assert_dead_letters_arrive(survivor, source)

        cluster.kill(*(node for node in cluster.all() if node != failed))
        for node in cluster.nodes:
            node.start()
        for node in cluster.nodes:
            node.wait_ready()
        assert_dead_letters_arrive(survivor, "restart")
        assert [metric(cluster, node, "deleted_queue_dead_letters_lost_total") for node in cluster.all()] == [0, 0, 0]


def test_stuck_dead_letters_are_reported_until_their_target_is_deleted(tmp_path):
    with Cluster(tmp_path, 1, shards=1) as cluster:
        node = cluster.nodes[0]
        hold_dead_letters(node, "q", BODIES)
        node.api().delete("queues", "/", "q")
        node.stop()
        cluster.start(1)
        summary = eventually(lambda: findings(cluster, 1).get("dead-letters-stuck"), 30, "doctor reports the queue")
        assert summary == "The deleted queue 'q' in vhost '/' still holds 5 dead letters for exchange '' with routing key 'q.dead'."
        assert metric(cluster, 1, "deleted_queue_dead_letters") == 5

        node.api().delete("queues", "/", "q.dead")
        eventually(lambda: metric(cluster, 1, "deleted_queue_dead_letters") == 0, 30, "the dead letters are dropped")
        assert metric(cluster, 1, "deleted_queue_dead_letters_lost_total") == 5
        assert "dead-letters-stuck" not in findings(cluster, 1)
        logged(node, "dropped dead letters of a deleted queue", "no longer route")


def delete_with_dead_letters(node, bodies, durable):
    """Deletes a queue whose dead letters wait for the queue `full`, which is bound to the exchange `dead`."""
    site = Site(node.api(), node.amqp)
    site.channel.exchange_declare("dead", "fanout")
    site.channel.queue_declare("full", arguments=FULL)
    site.channel.queue_bind("full", "dead", "")
    site.fill("full", [b"filler"])
    site.channel.queue_declare("q", durable=durable, arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "dead"})
    site.fill("q", bodies)
    until(lambda: site.api.get("queues", site.vhost, "q").get("messages_dead_lettering") == len(bodies))
    site.channel.queue_delete("q")
    return site


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node for the tests that read no counters."""
    with Cluster(tmp_path_factory.mktemp("dead-letters"), 1, shards=1) as cluster:
        yield cluster.nodes[0]


@pytest.mark.parametrize("durable", [False, True])
def test_dead_letters_follow_a_replaced_binding(node, durable):
    site = delete_with_dead_letters(node, numbered(0, 5), durable)
    site.channel.queue_declare("spare")
    site.channel.queue_bind("spare", "dead", "")
    site.channel.queue_unbind("full", "dead", "")
    assert sorted(site.take_bodies("spare", 5)) == numbered(0, 5)


def test_dead_letters_reach_a_new_queue_although_no_older_one_is_left(node):
    site = delete_with_dead_letters(node, numbered(0, 5), durable=True)
    site.channel.queue_declare("spare")
    site.channel.queue_bind("spare", "dead", "")
    site.channel.queue_delete("full")
    assert sorted(site.take_bodies("spare", 5)) == numbered(0, 5)


def test_in_memory_dead_letters_are_limited_and_count_towards_the_alarm(tmp_path):
    with Cluster(tmp_path, 1, shards=1) as cluster:
        site = delete_with_dead_letters(cluster.nodes[0], [bytes(1 << 20)] * 70, durable=False)
        until(lambda: metric(cluster, 1, "deleted_queue_dead_letters_lost_total") == 6)
        until(lambda: metric(cluster, 1, "queued_bytes") // (1 << 20) == 64)
        site.channel.queue_delete("full")
        until(lambda: metric(cluster, 1, "queued_bytes") < 1 << 20)


@pytest.mark.parametrize("is_vhost_replaced", [False, True])
def test_new_target_receives_dead_letters_only_in_the_same_virtual_host(tmp_path, is_vhost_replaced):
    with Cluster(tmp_path, 3, {"cluster.replicas": 1}, shards=1) as cluster:
        cluster.settle(1)

        def create_vhost(api):
            api.put("vhosts", "v")
            api.put("permissions", "v", "guest", body={"configure": ".*", "write": ".*", "read": ".*"})

        create_vhost(cluster.api(1))
        hold_dead_letters(cluster.nodes[0], "q", BODIES, "v")
        # The shard's only replica is down, so it routes nothing before the new target exists.
        replica = cluster.number_of(cluster.api(1).get("queues", "v", "q")["node"])
        api = cluster.api(replica % 3 + 1)
        api.delete("queues", "v", "q")
        cluster.nodes[replica - 1].stop()
        if is_vhost_replaced:
            api.delete("vhosts", "v")
            create_vhost(api)
        else:
            api.delete("queues", "v", "q.dead")
        api.put("queues", "v", "q.dead", body={"durable": True})
        cluster.start(replica)

        def lost_and_arrived():
            return metric(cluster, replica, "deleted_queue_dead_letters_lost_total"), api.get("queues", "v", "q.dead").get("messages", 0)

        eventually(lambda: sum(lost_and_arrived()) >= 5, 30, "the dead letters are routed")
        assert lost_and_arrived() == ((5, 0) if is_vhost_replaced else (0, 5))
