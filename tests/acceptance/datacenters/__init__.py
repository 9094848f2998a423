"""Several datacenters as real processes."""
