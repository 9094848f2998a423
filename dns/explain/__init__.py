"""``dns explain``: the answer to a question, as far as its caller may see it, and the causes."""
