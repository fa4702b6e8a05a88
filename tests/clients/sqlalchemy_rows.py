"""Inserts numbers with SQLAlchemy, and prints the acknowledged ones. The argument is the connection string."""

import itertools
import sys
import time

from sqlalchemy import create_engine, exc, text

engine = create_engine(sys.argv[1], pool_pre_ping=True)
for number in itertools.count(1):
    try:
        with engine.begin() as connection:
            connection.execute(text("create table if not exists numbers (id int, port int default inet_server_port())"))
            port = connection.scalar(text("insert into numbers values (:id) returning port"), {"id": number})
        print(number, port, flush=True)
    except exc.DBAPIError as error:
        print(error, file=sys.stderr)
    time.sleep(0.1)
