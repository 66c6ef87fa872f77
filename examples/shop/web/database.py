"""Connections to PostgreSQL. The variables PGHOST, PGUSER and PGDATABASE name the database."""

from pathlib import Path

import psycopg
from psycopg.rows import TupleRow

PASSWORD_FILE = Path("/run/secrets/db_password")


def connect() -> psycopg.Connection[TupleRow]:
    """Opens a connection. It reads the password each time, since a secret can change while the container runs."""
    return psycopg.connect(
        password=PASSWORD_FILE.read_text().rstrip("\n"),
        autocommit=True,
        # A host that loses power closes no connections.
        connect_timeout=10,
        tcp_user_timeout=10_000,
        keepalives_idle=5,
        keepalives_interval=1,
    )
