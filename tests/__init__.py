"""The suites in Python. Run one from the top of the checkout: `python3 -m tests.shop --help`."""
