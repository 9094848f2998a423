"""The handler of each question, declared with ``@query``. Every module here is loaded."""
