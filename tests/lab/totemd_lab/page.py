"""Fetches a node's web UI as a local browser would."""

LOOK = """\
import json, sys
from urllib.request import Request, urlopen

place, _, link = sys.argv[1].partition("#login=")

def ask(path, secret, body=None):
    headers = {"Origin": place.rstrip("/"), "Authorization": f"Bearer {secret}"}
    return urlopen(Request(place + path, body, headers), timeout=20).read().decode()

print(ask("view/", json.loads(ask("login", "", link.encode()))["session"]))
"""
"""A Python script for the node's host: logs in with the link given as argument and prints the first view."""
