"""The witness ends at a SIGTERM, wherever its main loop is at that moment."""

import subprocess
import sys

# A signal for another thread interrupts no wait of the main thread, like one that arrives just before the wait.
PROGRAM = """\
import signal, sys, threading, time
from argparse import Namespace
from pathlib import Path
from totemd.witness import process

def terminate():
    while signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        time.sleep(0.01)
    time.sleep(0.2)
    print(flush=True)
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

threading.Thread(target=terminate, daemon=True).start()
sys.exit(process.serve(Namespace(state_dir=Path("state"), listen="127.0.0.1", port=0)))
"""


def test_a_signal_that_interrupts_no_wait_ends_the_witness_at_once(tmp_path):
    (tmp_path / "state").mkdir(mode=0o700)
    with subprocess.Popen([sys.executable, "-c", PROGRAM], cwd=tmp_path, stdout=subprocess.PIPE) as witness:
        try:
            assert witness.stdout.readline()
            assert witness.wait(4) == 0
        finally:
            witness.kill()
