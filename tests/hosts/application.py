"""Commits twenty rows a second, and prints a line for each attempt."""

import itertools
import sys
import time

import psycopg2

connection = None
for number in itertools.count():
    try:
        if connection is None:
            connection = psycopg2.connect(sys.argv[1])
            connection.autocommit = True
        connection.cursor().execute("insert into orders values (%s)", [number])
        print(time.monotonic(), "ok", number)
    except psycopg2.Error as error:
        print(time.monotonic(), "error", *str(error).split())
        connection = None
    time.sleep(0.05)
