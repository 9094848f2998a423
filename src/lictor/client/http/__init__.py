"""HTTP to an agent: connection settings, and one transport for threads and one for asyncio."""
