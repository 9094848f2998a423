"""Compatibility import path: a ``lictor run`` of 0.3.0 starts this, also after an upgrade."""

from lictor.run.cleanup import main

if __name__ == "__main__":
    main()
