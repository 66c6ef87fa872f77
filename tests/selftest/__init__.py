"""Tests of the tests: the release check, its suites, and the parts of the chaos driver that need no lab."""
