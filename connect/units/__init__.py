"""What containers and pods share in the mesh. A *unit* is a network namespace with one identity."""
