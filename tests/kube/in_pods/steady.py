"""``steady CALLS`` repeats calls until /tmp/stop exists, and prints each one's time and result."""

import json
import sys
import time
from pathlib import Path

sys.path.insert(0, "/probe")
import probe

STOP, CALLING = Path("/tmp/stop"), Path("/tmp/calling")

results, until = [], time.monotonic() + 600
while not STOP.exists() and time.monotonic() < until:
    results += [(time.time(), call, probe.ask(call)) for call in json.loads(sys.argv[1])]
    CALLING.touch()
    time.sleep(0.1)
STOP.unlink()
CALLING.unlink()
print(json.dumps(results))
