"""docker-compose.yml in real containers: ``make compose-test``, or ``python -m containers``.

It builds the image, brings the cluster up, kills its containers, moves all of them to other
addresses, and fails over to the profile dc2. Further stories put labelled containers into the mesh,
and rebuild or remove what they depend on. What it started is gone when it ends, whichever way.
"""
