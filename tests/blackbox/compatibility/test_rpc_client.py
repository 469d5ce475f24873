"""Java's RpcClient calls a server at another node through direct reply-to, while the third node is killed and comes back."""

import os
import subprocess

import pytest

from amqp import Connection
from launcher import Cluster
from targets import eventually

pytestmark = pytest.mark.suite("clients")

CLASSPATH = os.environ.get("AMQP_CLIENT_JAR", "/usr/share/java/amqp-client.jar") + ":/usr/share/java/slf4j-api.jar:/usr/share/java/slf4j-nop.jar"
# Calls without a pause and without a second try. It echoes a byte of its input after a call that began later.
PROGRAM = """
import com.rabbitmq.client.*;

public class Rpc {
  public static void main(String[] arguments) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> { error.printStackTrace(); System.exit(1); });
    RpcServer server = new StringRpcServer(channel(arguments[1]), "rpc") {
      @Override public String handleStringCall(String request) { return "re " + request; }
    };
    java.util.concurrent.Executors.newSingleThreadExecutor().submit(server::mainloop);
    RpcClient client = new RpcClient(channel(arguments[0]), "", "rpc", 30_000);
    for (int number = 0; ; number++) {
      boolean asked = System.in.available() > 0;
      String reply = client.stringCall("" + number);
      if (!reply.equals("re " + number)) throw new AssertionError(reply + " answers call " + number);
      if (asked) System.out.println((char) System.in.read());
    }
  }

  static Channel channel(String uri) throws Exception {
    ConnectionFactory factory = new ConnectionFactory();
    factory.setUri(uri);
    factory.setAutomaticRecoveryEnabled(false);
    return factory.newConnection().createChannel();
  }
}
"""


def test_every_call_is_answered_while_the_queues_leader_restarts(tmp_path):
    (tmp_path / "Rpc.java").write_text(PROGRAM)
    with Cluster(tmp_path / "nodes") as cluster:
        with Connection(cluster.amqp(1)) as connection:
            connection.channel().queue_declare("rpc", arguments={"x-queue-type": "quorum"})
        leader = cluster.number_of(eventually(lambda: cluster.api(1).get("queues", "/", "rpc")["leader"], 30, "the queue has a leader"))
        uris = ["amqp://{}:{}".format(*cluster.amqp(node)) for node in cluster.all() if node != leader]
        command = ["java", "-Xmx128m", "-cp", CLASSPATH, tmp_path / "Rpc.java", *uris]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as caller:

            def answered():
                caller.stdin.write(b"?")
                return caller.stdout.readline() == b"?\n"

            try:
                assert answered()
                cluster.kill(leader)
                assert answered()
                cluster.start(leader)
                assert answered()
            finally:
                caller.kill()
