"""The command line of a benchmark whose rows are functions."""

import argparse
import inspect

from servers import Nodes


def run(description, *rows):
    """Runs the rows that the arguments name, or all, and prints the docstring of each as its
    heading.
    """
    rows = {row.__name__: row for row in rows}
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument(
        "rows", nargs="*", metavar="ROW", help=f"any of {', '.join(rows)}; all by default"
    )
    parser.add_argument("--binary", required=True)
    options = parser.parse_args()
    Nodes.binary = options.binary
    for name in options.rows or rows:
        print(inspect.getdoc(rows[name]), flush=True)
        rows[name]()
