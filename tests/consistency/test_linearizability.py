"""The checker rejects wrong histories, and accepts right ones."""

import itertools
import random
import unittest

from harness import NO_ANSWER
from history import DEFINITE, Request, operations
from linearizability import OPEN, first_violation


def is_linearizable(*requests):
    """Each request is its start, its end, and the fields of a `Request` from `kind` on."""
    return first_violation(operations(Request(begun, ended, 0, *rest) for begun, ended, *rest in requests)) is None


OLD = 0, 1, "put", 200, "a", "old"
NEW = 2, 3, "put", 200, "a", "new"


class Stories(unittest.TestCase):
    def test_a_read_may_be_old_only_while_the_write_runs(self):
        self.assertTrue(is_linearizable(OLD, NEW, (2.5, 5, "get", 200, "a", "old")))
        self.assertFalse(is_linearizable(OLD, NEW, (4, 5, "get", 200, "a", "old")))

    def test_an_acknowledged_object_is_not_lost(self):
        self.assertFalse(is_linearizable(OLD, (2, 3, "get", 404, "a")))
        self.assertFalse(is_linearizable(OLD, (2, 3, "list", 200, None, {})))

    def test_a_deleted_object_does_not_return(self):
        self.assertFalse(is_linearizable(OLD, (2, 3, "delete", 204, "a"), (4, 5, "get", 200, "a", "old")))

    def test_a_write_with_503_changed_nothing(self):
        self.assertFalse(is_linearizable(OLD, (2, 3, "put", 503, "a", "new"), (4, 5, "get", 200, "a", "new")))
        self.assertFalse(is_linearizable(OLD, (2, 3, "delete", 503, "a"), (4, 5, "get", 404, "a")))

    def test_an_open_write_takes_effect_late_or_never_but_not_twice(self):
        for status in 504, NO_ANSWER:
            never = OLD, (2, 3, "put", status, "a", "new"), (4, 5, "get", 200, "a", "old")
            late = *never, (6, 7, "get", 200, "a", "new")
            twice = *late, (8, 9, "put", 200, "a", "newer"), (10, 11, "get", 200, "a", "new")
            self.assertEqual([is_linearizable(*story) for story in (never, late, twice)], [True, True, False])

    def test_a_lock_has_one_holder(self):
        first = 0, 2, "put if absent", 200, "a", "first"
        self.assertTrue(is_linearizable(first, (1, 3, "put if absent", 412, "a", "second")))
        self.assertFalse(is_linearizable(first, (1, 3, "put if absent", 200, "a", "second")))

    def test_a_condition_is_judged_by_the_present_value(self):
        for kind, value, success in ("put if match", "mine", 200), ("delete if match", None, 204):
            self.assertTrue(is_linearizable(OLD, NEW, (4, 5, kind, success, "a", value, "new")))
            self.assertFalse(is_linearizable(OLD, NEW, (4, 5, kind, success, "a", value, "old")))
            self.assertFalse(is_linearizable(OLD, NEW, (4, 5, kind, 412, "a", value, "new")))
        self.assertFalse(is_linearizable(OLD, (4, 5, "put if match", 404, "a", "mine", "other")))

    def test_a_plain_write_is_not_lost_to_a_conditional_one(self):
        race = OLD, NEW, (2, 3, "put if match", 200, "a", "mine", "old")
        self.assertTrue(is_linearizable(*race, (4, 5, "get", 200, "a", "new")))
        self.assertFalse(is_linearizable(*race, (4, 5, "get", 200, "a", "mine")))

    def test_a_list_shows_one_instant(self):
        writes = (1, 2, "put", 200, "a", "first"), (3, 4, "put", 200, "b", "second")
        self.assertTrue(is_linearizable(*writes, (0, 5, "list", 200, None, {"a": "first"})))
        self.assertFalse(is_linearizable(*writes, (0, 5, "list", 200, None, {"b": "second"})))

    def test_a_list_invents_no_key(self):
        self.assertFalse(is_linearizable((0, 1, "list", 200, None, {"z": "ghost"})))


def has_an_order(history, values):
    """The definition of linearizability, without any shortcut."""
    deadline = min((operation.ended for operation in history), default=OPEN)
    return deadline == OPEN or any(
        has_an_order(history[:at] + history[at + 1 :], values | dict([first.wrote] if first.wrote else []))
        for at, first in enumerate(history)
        if first.begun <= deadline and all(condition.holds(values.get(key)) for key, condition in first.saw.items())
    )


def random_request(chance):
    kind, begun = chance.choice(list(DEFINITE)), chance.randrange(10)
    status = chance.choice([*DEFINITE[kind], 504, 504])
    key, value, expected = chance.choice("aaab"), chance.choice("xyz"), chance.choice("xyz")
    if kind == "list":
        value = {key: chance.choice("xyz") for key in "ab" if chance.random() < 0.5}
    elif "delete" in kind or (kind, status) == ("get", 404):
        value = None
    return Request(begun, begun + chance.randrange(4), 0, kind, status, key, value, expected if "match" in kind else None)


class Search(unittest.TestCase):
    def test_the_search_agrees_with_trying_every_order(self):
        verdicts = []
        for seed in range(10_000):
            chance = random.Random(seed)
            history = operations(random_request(chance) for _ in range(chance.randrange(3, 10)))
            verdicts.append(has_an_order(history, {}))
            self.assertEqual(first_violation(history) is None, verdicts[-1], f"seed {seed}")
        self.assertGreater(min(verdicts.count(True), verdicts.count(False)), 1_000)

    def test_a_violation_is_found_among_many_open_writes(self):
        unanswered = [(0, 1, "put", 504, key, number) for key, number in itertools.product("abc", range(30))]
        self.assertFalse(is_linearizable(*unanswered, OLD, NEW, (4, 5, "list", 200, None, {"a": "old", "b": 7})))
