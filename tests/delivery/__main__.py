"""Lets examples/shop follow a repository in Gitea through pushes and faults, while customers place orders.

Run it as `make test-delivery`.
"""

import sys

from tests.delivery.home_lab import home_lab
from tests.delivery.interrupted import poller_killed_in_a_rollout
from tests.delivery.pushes import PUSH_STEPS
from tests.delivery.returning_node import node_returns_during_sync
from tests.delivery.slow_disks import sync_beside_slow_disks
from tests.delivery.sync import sync_interrupted
from tests.delivery.updates import UPDATE_STEPS
from tests.shop.runner import main

if __name__ == "__main__":
    steps = [*PUSH_STEPS, *UPDATE_STEPS, node_returns_during_sync, poller_killed_in_a_rollout]
    steps += [sync_beside_slow_disks, sync_interrupted, home_lab]
    sys.exit(main(steps, __doc__))
