"""Turns the answers of both servers into trees, and finds the fields in which two trees differ."""

import collections
import itertools
from typing import NamedTuple
from xml.etree import ElementTree

ABSENT, EMPTY, PRESENT = "absent", "empty", "present"


class Field(NamedTuple):
    """A header, an element of XML or a member of JSON. It has a text or children."""

    name: str
    text: str = ""
    children: tuple = ()
    is_ordered: bool = False

    def value(self):
        return PRESENT if self.children else self.text or EMPTY

    def text_of(self, name):
        """The text of the first child with that name, or `None`."""
        return next((child.text for child in self.children if child.name == name), None)

    def rewritten(self, rewrite):
        """The same tree, with `rewrite` applied to each text."""
        return self._replace(text=rewrite(self.text), children=tuple(child.rewritten(rewrite) for child in self.children))


class Difference(NamedTuple):
    """`field` is a path, such as `Version/Owner/ID`."""

    field: str
    minio: str
    here: str


def from_xml(text):
    """Returns the namespace of a document, and its root."""

    def convert(element):
        children = tuple(map(convert, element))
        return Field(element.tag.rpartition("}")[2], "" if children else element.text or "", children, is_ordered=True)

    root = ElementTree.fromstring(text)
    return root.tag.rpartition("}")[0].lstrip("{"), convert(root)


def from_json(name, value):
    """The items of an array are children with the name `item`."""
    if isinstance(value, dict):
        return Field(name, children=tuple(from_json(*member) for member in value.items()))
    if isinstance(value, list):
        return Field(name, children=tuple(from_json("item", item) for item in value))
    return Field(name, str(value))


def numbered(fields):
    """The fields by their name and by how many of that name come before them."""
    counts = collections.defaultdict(itertools.count)
    return {(field.name, next(counts[field.name])): field for field in fields}


def differences(minio, here, path=""):
    """Yields the differences between two fields. Each pair of XML elements that has changed places is one."""
    if not minio.children and not here.children:
        if minio.text != here.text:
            yield Difference(path, minio.value(), here.value())
        return
    prefix = f"{path}/" if path and minio.name not in ("headers", "xml") else ""
    old, new = numbered(minio.children), numbered(here.children)
    for place in old | new:
        if place in old and place in new:
            yield from differences(old[place], new[place], prefix + place[0])
        else:
            yield Difference(prefix + place[0], *(side[place].value() if place in side else ABSENT for side in (old, new)))
    if minio.is_ordered:
        position = {place: index for index, place in enumerate(new)}
        for first, second in itertools.combinations([place for place in old if place in new], 2):
            if position[first] > position[second]:
                yield Difference(f"{prefix}order", f"{first[0]} {second[0]}", f"{second[0]} {first[0]}")
