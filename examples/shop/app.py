"""The shop's WSGI application. As a program, it migrates the database."""

import os
from functools import cache
from pathlib import Path

import psycopg2


@cache
def database():
    password = Path("/run/secrets/db.password").read_text().strip()
    return psycopg2.connect(host="db", user="postgres", password=password, connect_timeout=5)


def execute(statement, *values):
    if database().closed:
        database.cache_clear()
    with database() as transaction, transaction.cursor() as cursor:
        cursor.execute(statement, values or None)
        return [row[0] for row in cursor] if cursor.description else []


def application(request, start_response):
    lines = [os.environ["VERSION"]]
    if request["REQUEST_METHOD"] == "PUT":
        execute("INSERT INTO orders (id) VALUES (%s)", request["PATH_INFO"].rpartition("/")[2])
    elif request["PATH_INFO"] == "/orders":
        lines = execute("SELECT id FROM orders")
    body = "\n".join(lines).encode()
    start_response("200 OK", [("Content-Type", "text/plain"), ("Content-Length", str(len(body)))])
    return [body]


if __name__ == "__main__":
    execute(Path("schema.sql").read_text())
