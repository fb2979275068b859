"""Scrapy's HTTP cache on marram.adapters.dbm."""

from __future__ import annotations

from pathlib import Path

import pytest

pytest.importorskip("scrapy")

from scrapy import Request, Spider
from scrapy.crawler import Crawler
from scrapy.extensions.httpcache import DbmCacheStorage
from scrapy.http import HtmlResponse
from scrapy.utils.request import RequestFingerprinter


def test_a_response_is_there_for_the_next_run(tmp_path: Path) -> None:
    settings = {"HTTPCACHE_DIR": str(tmp_path), "HTTPCACHE_DBM_MODULE": "marram.adapters.dbm"}
    request = Request("http://site.example/page")
    crawler = Crawler(Spider, settings)
    crawler.request_fingerprinter = RequestFingerprinter(crawler)
    spider = crawler.spider = Spider.from_crawler(crawler, "site")
    for is_first in (True, False):
        storage = DbmCacheStorage(crawler.settings)
        storage.open_spider(spider)
        found = storage.retrieve_response(spider, request)
        if is_first:
            assert found is None
            storage.store_response(spider, request, HtmlResponse(request.url, body=b"<p>"))
        else:
            assert found is not None
            assert found.body == b"<p>"
        storage.close_spider(spider)
    assert [path.name for path in tmp_path.iterdir()] == ["site.db.marram"]
