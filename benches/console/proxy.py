"""A TCP proxy between the browser and a node, which counts bytes and can cut its connections."""

import contextlib
import socket
import threading


class Proxy:
    def __init__(self, port):
        self.listener, self.port = socket.create_server(("127.0.0.1", 0)), port
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.sockets, self.lock = [], threading.Lock()
        self.bytes = {"up": 0, "down": 0}
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            try:
                node = socket.create_connection(("127.0.0.1", self.port))
            except OSError:
                client.close()
                continue
            self.sockets += client, node
            for arguments in (client, node, "up"), (node, client, "down"):
                threading.Thread(target=self.copy, args=arguments, daemon=True).start()

    def copy(self, source, target, direction):
        with source, contextlib.suppress(OSError):
            while data := source.recv(1 << 18):
                target.sendall(data)
                with self.lock:
                    self.bytes[direction] += len(data)
        hang_up(target)

    def cut(self):
        for end in list(self.sockets):
            hang_up(end)


def hang_up(end):
    with contextlib.suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
