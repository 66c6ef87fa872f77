"""No command and no page is left out of the benchmark. It checks the routes itself, since commands call them."""

import unittest

from tests.bench import rows


class Rows(unittest.TestCase):
    def test_every_command_and_page_has_a_row(self) -> None:
        needed = rows.commands() | rows.pages()
        self.assertLessEqual({"wharfie up", "wharfie volume ls", "page /", "page /audit"}, needed)
        self.assertEqual(needed - rows.subjects(rows.read_rows()), set())

    def test_a_request_belongs_to_its_most_exact_route(self) -> None:
        self.assertEqual(rows.route_of("POST /v1/secrets/recover"), "POST /v1/secrets/recover")
        self.assertEqual(rows.route_of("POST /v1/secrets/config"), "POST /v1/secrets/{kind}")
