"""A Go program that reads back what it wrote, and its driver."""
