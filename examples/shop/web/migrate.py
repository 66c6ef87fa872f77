"""Applies the new files in migrations/, in the order of their names: all of them, or none.

The previous version of the shop runs on the new schema during a rollout and after `undo`. So a migration only adds.
"""

from pathlib import Path

from database import connect


def main() -> None:
    with connect() as db, db.transaction():
        db.execute("CREATE TABLE IF NOT EXISTS migrations (name text PRIMARY KEY)")
        db.execute("LOCK TABLE migrations")
        applied = {name for (name,) in db.execute("SELECT name FROM migrations")}
        for file in sorted(Path(__file__).with_name("migrations").glob("*.sql")):
            if file.name not in applied:
                print(f"applying {file.name}")
                db.execute(file.read_bytes())
                db.execute("INSERT INTO migrations VALUES (%s)", [file.name])


if __name__ == "__main__":
    main()
