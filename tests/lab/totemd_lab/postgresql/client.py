"""A client of PostgreSQL that runs on a test host: client.py HOST PORT.

It appends JSON arrays to two files in /lab/out. write-PORT gets [time, id] for each acknowledged transaction, and
role-PORT gets [time of the answer, time of the question, whether the server is a primary].
"""

import json
import sys
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg2

OUT = Path("/lab/out")
PAUSE_S = 0.1
HOST, PORT = sys.argv[1:]
# A connection to a host that is gone must end soon.
TIMEOUTS = "connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1"


def report(kind: str, *values: object) -> None:
    with (OUT / f"{kind}-{PORT}").open("a") as file:
        file.write(json.dumps([time.monotonic(), *values]) + "\n")


def write(cursor: Any) -> None:
    cursor.execute("SELECT pg_is_in_recovery()")
    if not cursor.fetchone()[0]:
        name = uuid.uuid4().hex
        cursor.execute("INSERT INTO written VALUES (%s)", [name])
        report("write", name)


def ask_role(cursor: Any) -> None:
    asked_at = time.monotonic()
    cursor.execute("SELECT pg_is_in_recovery()")
    report("role", asked_at, not cursor.fetchone()[0])


def repeat(action: Callable[[Any], None]) -> None:
    password = (OUT / "password").read_text()
    while True:
        if action is ask_role:
            report("role", time.monotonic(), False)
        try:
            with closing(psycopg2.connect(TIMEOUTS, host=HOST, port=PORT, user="postgres", password=password)) as link:
                link.autocommit = True
                while True:
                    action(link.cursor())
                    time.sleep(PAUSE_S)
        except psycopg2.Error:
            time.sleep(PAUSE_S)


threading.Thread(target=repeat, args=[ask_role], daemon=True).start()
repeat(write)
