"""The figures and taps that proxies report about their traffic."""
