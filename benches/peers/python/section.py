"""Times the sections of a Python lock library in its fastest configuration: `section.py PEER SOCKET`.

The script first prints the library's name and version. Then, for each number on standard input, it runs that many
sections and prints how many nanoseconds they took.
"""

import sys
import time
import warnings
from importlib.metadata import version

import pymysql
from PyMySQLLock import Locker
from sqlalchemy import create_engine
from sqlalchemy_dlock import create_sadlock

TIMEOUT = 10


def pymysqllock(socket):
    """Uses a new connection and a new thread for each section, because PyMySQLLock offers no way to reuse them."""
    options = {"user": "root", "unix_socket": socket, "ssl_disabled": True}
    host = pymysql.connect(**options).host_info
    assert "UNIX socket" in host, host
    locker = Locker(**options)

    def section():
        lock = locker.lock("bench:PyMySQLLock")
        assert lock.acquire(timeout=TIMEOUT)
        lock.release()

    return f"PyMySQLLock {version('PyMySQLLock')}, PyMySQL {version('PyMySQL')}", section


def sqlalchemy_dlock(socket):
    """Reuses one connection and one lock object, and uses the fastest driver."""
    url = f"mysql+mysqldb://root@/test?unix_socket={socket}"
    connection = create_engine(url, isolation_level="AUTOCOMMIT").connect()
    lock = create_sadlock(connection, "bench:sqlalchemy-dlock", contextual_timeout=TIMEOUT)

    def section():
        with lock:
            pass

    return f"sqlalchemy-dlock {version('sqlalchemy-dlock')}, mysqlclient {version('mysqlclient')}", section


PEERS = {
    "PyMySQLLock": pymysqllock,
    "sqlalchemy-dlock": sqlalchemy_dlock,
}


def main():
    _, peer, socket = sys.argv
    warnings.simplefilter("ignore")  # PyMySQLLock uses deprecated APIs.
    title, section = PEERS[peer](socket)
    print(title, flush=True)
    for line in sys.stdin:
        start = time.perf_counter_ns()
        for _ in range(int(line)):
            section()
        print(time.perf_counter_ns() - start, flush=True)


if __name__ == "__main__":
    main()
