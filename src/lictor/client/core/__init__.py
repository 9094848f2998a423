"""What both clients do, without I/O: generators that yield the effects of :mod:`.steps`."""
