import os
import sys

from counter import increment
from sqlalchemy import create_engine
from sqlalchemy_dlock import create_sadlock

name, counter, rounds = sys.argv[1:]
engine = create_engine(os.environ["DATABASE_URL"].replace("mysql://", "mysql+pymysql://"))
with engine.connect() as connection:
    for _ in range(int(rounds)):
        # Set a timeout. By default, sqlalchemy-dlock passes -1 to wait forever, and MariaDB then does not grant the
        # lock.
        with create_sadlock(connection, name, contextual_timeout=120):
            increment(counter)
