"""Measures nodes that serve a site, beside nginx. A missed goal is only a figure; a wrong response is an error."""

import argparse

from releases import changed, churn, spread
from servers import Nodes
from transfers import compressed, multiplexed, stalled

ROWS = {row.__name__: row for row in (churn, spread, changed, compressed, multiplexed, stalled)}
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)}; all by default")
parser.add_argument("--binary", required=True)
options = parser.parse_args()
Nodes.binary = options.binary
for name in options.rows or ROWS:
    print(ROWS[name].__doc__, flush=True)
    ROWS[name]()
