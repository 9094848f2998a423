"""The admission webhook that puts new pods into the mesh. It needs only the API server."""
