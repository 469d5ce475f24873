"""A relay on loopback that stands in for a broker which cannot deliver certain messages over AMQP 0-9-1."""

import contextlib
import select
import socket
import socketserver
import threading
from collections.abc import Iterator

from targets import HOST
from wire import method_frame

POISON = b"poison"
INTERNAL_ERROR = method_frame(0, "connection.close", reply_code=541, reply_text="INTERNAL_ERROR")


@contextlib.contextmanager
def poison_relay(port: int, farewell: bytes) -> Iterator[int]:
    """Yields a port that leads to `port`. A connection ends with `farewell` in place of a frame that contains `POISON`."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection((HOST, port)) as broker:
                forward_until_poison(self.request, broker)
                broker.close()
                self.request.sendall(farewell)
                self.request.shutdown(socket.SHUT_WR)
                while self.request.recv(65536):
                    pass

    with socketserver.ThreadingTCPServer((HOST, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def forward_until_poison(client: socket.socket, broker: socket.socket) -> None:
    frames, is_amqp10 = bytearray(), False
    while True:
        for end in select.select([client, broker], [], [])[0]:
            if not (data := end.recv(65536)):
                raise ConnectionError
            if end is client:
                is_amqp10 |= data.startswith(b"AMQP\x03")
                broker.sendall(data)
            elif is_amqp10:
                client.sendall(data)
            else:
                frames += data
        while (length := int.from_bytes(frames[3:7]) + 8) <= len(frames):
            if POISON in frames[:length]:
                return
            client.sendall(frames[:length])
            del frames[:length]
