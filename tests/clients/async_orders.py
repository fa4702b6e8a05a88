"""Stores orders with a query timeout, and repeats those that fail. The arguments are `psycopg` or `asyncpg`, and the
connection string."""

import asyncio
import importlib
import sys

NAME, URI = sys.argv[1:]
INSERT = "insert into orders values ({}) on conflict do nothing"
driver = importlib.import_module(NAME)


def connect():
    return driver.connect(URI) if NAME == "asyncpg" else driver.AsyncConnection.connect(URI, autocommit=True)


def insert(connection, number):
    if NAME == "asyncpg":
        return connection.execute(INSERT.format("$1"), number, timeout=1)
    return asyncio.wait_for(connection.execute(INSERT.format("%s"), [number]), timeout=1)


async def main():
    number, connection = 1, await connect()
    while True:
        try:
            await insert(connection, number)
        except Exception as error:
            print(f"failed {number}: {error!r}", flush=True)
            # The server may close the connection first.
            await asyncio.gather(connection.close(), return_exceptions=True)
            connection = await connect()
        else:
            print("stored", number, flush=True)
            number += 1
        await asyncio.sleep(0.1)


asyncio.run(main())
