"""A receiver of bucket events. It checks their signatures with the library of Standard Webhooks."""

import contextlib
import http.server
import json
import threading
from urllib.parse import unquote_plus

from harness import wait_until
from standardwebhooks import Webhook


class Receiver:
    """Adds the webhook `name` at a node. While `is_down`, it closes each connection without an answer."""

    def __init__(self, node, name, user="", is_signed=True, **settings):
        self.is_down = False
        self.requests = []
        receiver = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def handle(self):
                # The tests kill nodes.
                with contextlib.suppress(ConnectionError):
                    super().handle()

            def do_POST(self):
                body = self.rfile.read(int(self.headers["content-length"]))
                self.close_connection = receiver.is_down or len(body) < int(self.headers["content-length"])
                if not self.close_connection:
                    message = receiver.verifier.verify(body, dict(self.headers)) if is_signed else json.loads(body)
                    receiver.requests.append((self.headers["authorization"], message))
                    self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

        class Server(http.server.ThreadingHTTPServer):
            request_queue_size = 64

        server = Server(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.url = f"http://{user}127.0.0.1:{server.server_port}/"
        stored = node.ask("PUT", f"/-/webhooks/{name}", {"url": self.url, **settings})
        self.arn, self.verifier = stored["arn"], Webhook(stored["secret"])

    def subscribe(self, s3, bucket, events=("s3:ObjectCreated:*", "s3:ObjectRemoved:*"), **more):
        rules = [{"QueueArn": self.arn, "Events": [*events], **more}]
        s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules})
        return rules

    def records(self, count):
        """Waits for so many events, and returns the record of each once."""
        wait_until(f"{count} events have come", lambda: len(self.first_deliveries()) >= count)
        return [*{record["s3"]["object"]["sequencer"]: record for _, message in self.requests[:] for record in message["Records"]}.values()]

    def first_deliveries(self):
        """The key, the name, the version id and the sequencer of each event."""
        records = [(record["eventName"], record["s3"]["object"]) for _, message in self.requests[:] for record in message["Records"]]
        return [*dict.fromkeys((unquote_plus(found["key"]), name, found.get("versionId"), found["sequencer"]) for name, found in records)]
