"""The shop's HTTP API. Orders are in PostgreSQL; Redis caches the prices."""

import json
import socket
from uuid import UUID, uuid4

import psycopg
import redis
from database import connect
from flask import Flask, request
from flask.typing import ResponseReturnValue

VERSION = "1"
PRICES_CACHED_SECONDS = 60

app = Flask(__name__)
cache = redis.Redis("cache", socket_timeout=1, socket_connect_timeout=1)


def read_prices() -> dict[str, int]:
    with connect() as db:
        return {name: cents for name, cents in db.execute("SELECT name, cents FROM products")}


def prices() -> tuple[dict[str, int], str]:
    """The prices in cents, and where they came from. The shop also works without its cache."""
    try:
        if cached := cache.get("prices"):
            return json.loads(cached), "cache"
        found = read_prices()
        cache.set("prices", json.dumps(found), ex=PRICES_CACHED_SECONDS)
    except redis.RedisError as error:
        app.logger.warning("no cache: %s", error)
        found = read_prices()
    return found, "database"


@app.get("/health")
def health() -> ResponseReturnValue:
    return {"version": VERSION}


@app.get("/products")
def list_products() -> ResponseReturnValue:
    return prices()[0]


@app.post("/orders")
def place_order() -> ResponseReturnValue:
    """Answers 201 only after the order is committed."""
    product = request.form.get("product", "")
    known, source = prices()
    if product not in known:
        return {"error": "no such product"}, 400
    order = uuid4()
    with connect() as db:
        db.execute("INSERT INTO orders (id, product, cents) VALUES (%s, %s, %s)", [order, product, known[product]])
    return {"id": order, "price_from": source, "version": VERSION, "replica": socket.gethostname()}, 201


@app.get("/orders/<uuid:order>")
def show_order(order: UUID) -> ResponseReturnValue:
    with connect() as db:
        row = db.execute("SELECT product, cents, placed FROM orders WHERE id = %s", [order]).fetchone()
    if row is None:
        return {"error": "no such order"}, 404
    product, cents, placed = row
    return {"id": order, "product": product, "cents": cents, "placed": placed}


@app.errorhandler(psycopg.OperationalError)
def database_unavailable(error: psycopg.OperationalError) -> ResponseReturnValue:
    app.logger.error("no database: %s", error)
    return {"error": "the database is unavailable"}, 503, {"Retry-After": "5"}
