"""The two containers that ``lictor connect inject`` adds to a pod."""
