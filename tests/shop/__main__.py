"""Takes examples/shop through an operator's week on three hosts of the lab, while customers place orders.

Run it as `make test-shop`.
"""

import sys

from tests.shop.runner import main
from tests.shop.steps import STEPS

if __name__ == "__main__":
    sys.exit(main(STEPS, __doc__))
