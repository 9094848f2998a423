"""The rules of the kernel's firewall that keep traffic inside the mesh, and their installation."""
