"""Measures nodes that serve a site, beside nginx. A missed goal is only a figure; a wrong response
is an error.
"""

from releases import changed, churn, spread
from rows import run
from transfers import compressed, multiplexed, stalled

run(__doc__, churn, spread, changed, compressed, multiplexed, stalled)
