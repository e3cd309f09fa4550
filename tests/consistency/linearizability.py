"""Decides whether a history of operations on a few keys is linearizable.

The search is the just-in-time linearization of Lowe, "Testing for linearizability" (2017). It goes through the history
in the order of time, and keeps every state that could explain the answers so far. An operation takes effect only when
it ends, or before another one that ends.

Faults leave many writes *open*: nobody knows whether or when they take effect. A general search tries all their
subsets. Two rules avoid that, and lose no explanation:

1. An open write takes effect only just before an operation that would be impossible without it. It has no deadline, so
   it can always wait until then.
2. Of two states that differ only in the open writes that they have used up, the one that used a subset is enough.
"""

import math
from collections import defaultdict
from typing import NamedTuple

OPEN = math.inf


class Condition(NamedTuple):
    """A key has one of these values, or none of them. The value `None` means that the key is absent."""

    values: tuple
    is_among: bool = True

    def holds(self, value):
        return (value in self.values) == self.is_among


class Operation(NamedTuple):
    """At one instant between `begun` and `ended`, all of `saw` held and `wrote` was stored.

    `saw` maps keys to conditions, and `wrote` is a key with its new value. An operation that ends at `OPEN`
    may also never happen. It writes, and looks at no other key.
    """

    begun: float
    ended: float
    saw: dict
    wrote: tuple | None = None
    description: str = ""


class State(NamedTuple):
    # The pairs of a key and its value, without the absent keys.
    values: frozenset = frozenset()
    # The numbers of the running operations that have taken effect.
    done: frozenset = frozenset()
    # The numbers of the open writes that have taken effect.
    used: frozenset = frozenset()


def first_violation(history):
    """Returns the first operation whose answer no order explains, or `None`. All keys are absent at the start."""
    events = [(operation.begun, False, number) for number, operation in enumerate(history)]
    events += [(operation.ended, True, number) for number, operation in enumerate(history) if operation.ended != OPEN]
    states, running, open_writes = [State()], {}, defaultdict(dict)
    for _, is_end, number in sorted(events):
        operation = history[number]
        if operation.ended == OPEN:
            open_writes[operation.wrote[0]][number] = operation
        elif not is_end:
            running[number] = operation
        else:
            states = _finish(number, states, running, open_writes)
            del running[number]
            if not states:
                return operation
    return None


def _finish(ending, states, running, open_writes):
    """All states in which the operation `ending` has taken effect, possibly after other running operations."""
    seen, finished, pending = _Frontier(), _Frontier(), list(states)
    for state in pending:
        if ending in state.done:
            finished.add(state._replace(done=state.done - {ending}))
        elif seen.add(state):
            for number in running.keys() - state.done:
                pending += _apply(number, running[number], state, open_writes)
    return list(finished)


def _apply(number, operation, state, open_writes):
    """The states that can follow if this operation is the next to take effect."""
    choices = [(dict(state.values), state.used)]
    for key, condition in operation.saw.items():
        choices = [
            (values | {key: value}, more_used)
            for values, used in choices
            for value, more_used in _satisfy(condition, key, [values.get(key)], used, open_writes[key])
        ]
    for values, used in choices:
        values.update([operation.wrote] if operation.wrote else [])
        yield State(frozenset(pair for pair in values.items() if pair[1] is not None), state.done | {number}, used)


def _satisfy(condition, key, path, used, open_writes):
    """The values that satisfy the condition, each with the open writes that lead there from the end of `path`."""
    if condition.holds(path[-1]):
        yield path[-1], used
        return
    tried = []
    for number, write in open_writes.items():
        # A write without a condition would make the earlier steps pointless, and equal writes are interchangeable.
        is_possible = write.saw[key].holds(path[-1]) if write.saw else len(path) == 1
        if is_possible and number not in used and write.wrote[1] not in path and (write.saw, write.wrote) not in tried:
            tried.append((write.saw, write.wrote))
            yield from _satisfy(condition, key, [*path, write.wrote[1]], used | {number}, open_writes)


class _Frontier:
    """A set of states that applies rule 2."""

    def __init__(self):
        self._used = defaultdict(list)

    def add(self, state):
        """Returns whether the state offers anything new."""
        known = self._used[state.values, state.done]
        if any(used <= state.used for used in known):
            return False
        known[:] = [used for used in known if not state.used <= used] + [state.used]
        return True

    def __iter__(self):
        return (State(values, done, used) for (values, done), known in self._used.items() for used in known)
