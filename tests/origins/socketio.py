"""A chat with Socket.IO, which starts with long polls and then switches to a WebSocket."""

import os

from cdn import ORIGIN, Application
from playwright.sync_api import expect

PAGE = """<script src="/socket.io/socket.io.js"></script><script>
    const socket = io();
    socket.io.on("open", () => socket.io.engine.on("upgrade", (transport) => { document.title = transport.name; }));
    socket.on("said", (text) => document.body.append(text));
    </script><body>"""
SERVER = f"""const server = require("http").createServer((_, response) => response.setHeader("Content-Type", "text/html").end(`{PAGE}`));
    const io = require("socket.io")(server).on("connection", (socket) => socket.on("say", (text) => io.emit("said", text)));
    server.listen(3000, "{ORIGIN}");"""


class SocketIo(Application):
    site = "chat"

    @classmethod
    def install(cls):
        cls.serve(3000, "node", "-e", SERVER, NODE_PATH=f"{os.environ['TARGET']}/origins/node_modules")
        return f"http://{ORIGIN}:3000"

    def test_two_visitors_talk_over_websockets(self):
        pages = [self.new_visitor(), self.new_visitor()]
        for page in pages:
            page.goto(self.url)
            expect(page).to_have_title("websocket")
        for number, page in enumerate(pages):
            page.evaluate("text => { socket.emit('say', text); }", f"hello from {number}")
            expect(pages[1 - number].locator("body")).to_contain_text(f"hello from {number}")


class OnAnotherPort(SocketIo):
    port = 8443
