"""Scrapes the agents of a simulated cluster, as Prometheus does."""

import asyncio

from prometheus_client.parser import text_string_to_metric_families

from support.simulated_acl import ROOT

PATH = "/v1/agent/metrics?format=prometheus"
SCRAPED = {
    "telemetry.prometheus_retention_time": "60s",
    "telemetry.disable_hostname": True,
    "encrypt": "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=",
    "http_config.allow_write_http_from": ["10.0.0.0/8"],
}
"""Settings with which Prometheus is served, and the doctor finds nothing."""


async def scrape(cluster, name, token=ROOT):
    """The samples by name and label values, in the order of the labels' names."""
    status, text = await cluster.request(name, "GET", PATH, token=token)
    assert status == 200, text
    return {
        (sample.name, *(value for _, value in sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text.decode())
        for sample in family.samples
    }


async def keep_scraping(cluster, name, *, seconds=48, token=ROOT):
    """Scrape for long enough that the doctor runs; return the last samples."""
    for _ in range(0, seconds, 16):
        assert await cluster.status(name, "GET", PATH, token=token) == 200
        await asyncio.sleep(16)
    return await scrape(cluster, name, token)


def findings(samples):
    """The doctor's, by code and severity."""
    return {
        (key[1], key[3]): it for key, it in samples.items() if key[0] == "lictor_doctor_findings"
    }
