"""``python -m lictor.connect.proxy.worker FD``: one worker, configured over the socket ``FD``."""

import sys

from .main import serve

if __name__ == "__main__":
    serve(int(sys.argv[1]), None)
