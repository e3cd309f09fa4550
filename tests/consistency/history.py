"""What a client asked and was answered, and what that says about the state of the bucket."""

from typing import NamedTuple

from harness import NOT_SENT, NO_ANSWER
from linearizability import OPEN, Condition, Operation

# The keys of each folder. A list shows all of them at one instant.
KEYS = "a", "b", "c"
# The statuses of each kind of request that say what happened. The first one is the success.
DEFINITE = {
    "get": (200, 404),
    "list": (200,),
    "put": (200,),
    "put if absent": (200, 412),
    "put if match": (200, 412, 404),
    "delete": (204,),
    "delete if match": (204, 412),
}
CHANGED_NOTHING = 503, NOT_SENT
UNDECIDED = 504, NO_ANSWER


class Request(NamedTuple):
    """A value is the MD5 of an object, which is also its ETag. No two puts have the same value."""

    begun: float
    ended: float
    node: int
    kind: str
    status: int | str
    key: str | None = None
    # What a put sent or a get received. For a list, the value of each key.
    value: str | dict | None = None
    # The value in `If-Match`.
    expected: str | None = None

    def succeeded(self):
        return self.status == DEFINITE[self.kind][0]

    def is_write(self):
        return self.kind not in ("get", "list")

    def is_unexpected(self):
        return self.status not in DEFINITE[self.kind] + CHANGED_NOTHING + UNDECIDED

    def __str__(self):
        details = " ".join(str(part) for part in (self.kind, self.expected, self.key, self.value) if part is not None)
        return f"{self.begun:9.3f} to {self.ended:9.3f} at node {self.node}: {details} -> {self.status}"


def operations(requests):
    """The history of one folder. A write that changed nothing is left out, so nothing explains a read of its value."""
    return [operation for request in requests if (operation := _operation(request))]


def _operation(request):
    key, is_definite = request.key, request.status in DEFINITE[request.kind]
    if request.status in CHANGED_NOTHING or not (is_definite or request.is_write()):
        return None
    wrote = None
    if request.kind == "list":
        saw = {key: Condition((request.value.get(key),)) for key in {*KEYS, *request.value}}
    elif request.status == 404:
        saw = {key: Condition((None,))}
    elif request.kind == "get":
        saw = {key: Condition((request.value,))}
    elif request.status == 412:
        # No request gets 412 for an absent key.
        saw = {key: Condition((request.expected, None), is_among=False)}
    else:
        # A conditional delete also succeeds if there is nothing to delete.
        passing = (request.expected, None) if request.kind == "delete if match" else (request.expected,)
        saw, wrote = ({key: Condition(passing)} if " if " in request.kind else {}), (key, request.value)
    return Operation(request.begun, request.ended if is_definite else OPEN, saw, wrote, str(request))
