"""Tests the requests of lazy pullers, which read parts of a layer."""

import email
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urljoin

from .cache import IMPATIENT, mirror_of
from .case import Case
from .clients import fetch_from_registry
from .images import Image
from .registry import Registry
from .system import MIB, WAIT_TIMEOUT, until

PAGE = 8 * MIB


class Ranges(Case):
    def setUp(self):
        super().setUp()
        self.registry = Registry(self.sandbox, redirects=True)

    def mirror(self, size, *flags):
        image = self.registry.push("app", Image("ranges", [size]))
        self.digest, self.content = image.layer, image.blobs[image.layer]
        self.target = f"/v2/app/blobs/{self.digest}"
        self.start(*mirror_of("oci", self.registry), *flags).wake()

    def get(self, ranges=None):
        return fetch_from_registry(self.cache.url, self.target, headers=ranges and {"Range": f"bytes={ranges}"})

    def parts(self, response):
        """Returns the Content-Range and the bytes of each part, as Python's MIME parser reads them."""
        self.assertEqual((response.status, response.is_complete), (206, True))
        self.assertEqual(response.headers.get_content_type(), "multipart/byteranges")
        head = f"Content-Type: {response.headers['Content-Type']}\r\n\r\n"
        message = email.message_from_bytes(head.encode() + response.body)
        self.assertEqual(message.defects, [])
        return [(it["Content-Range"], it.get_payload(decode=True)) for it in message.get_payload()]

    def test_a_footer_costs_only_its_page(self):
        self.mirror(3 * PAGE + MIB)
        size = len(self.content)

        def read():
            for text in (f"{size - 51}-", "-51", f"{size - 51}-{size - 1}"):
                self.assertEqual(self.get(text).body, self.content[-51:])

        self.assertLess(self.registry.cost(read), PAGE)

    def test_a_footer_does_not_wait_for_a_download_in_progress(self):
        self.mirror(PAGE + MIB, "--origin-timeout", "1h", *IMPATIENT)
        is_fetching, is_released = threading.Event(), threading.Event()
        self.addCleanup(is_released.set)

        def answer(request):
            if request.headers["range"] == f"bytes=0-{PAGE - 1}":
                is_fetching.set()
                is_released.wait()
            return self.registry.downloads.download(request)

        self.registry.downloads.answer = answer
        with ThreadPoolExecutor() as pool:
            try:
                whole = pool.submit(self.get)
                self.assertTrue(is_fetching.wait(WAIT_TIMEOUT))
                self.assertEqual(self.get(f"{len(self.content) - 9}-").body, self.content[-9:])
            finally:
                is_released.set()
            self.assert_same(whole.result().body, self.content)

    def test_a_resumed_download_of_a_corrupt_layer_fails(self):
        self.mirror(2 * PAGE + MIB)
        with self.registry.corrupt(self.digest, 100), self.assert_rejects():
            self.assertTrue(self.get(f"0-{PAGE + MIB - 1}").is_complete)
            rest = self.get(f"{PAGE + MIB}-")
        self.assertEqual((rest.status, rest.is_complete), (206, False))

    def test_a_layer_that_was_read_in_ranges_is_verified_and_shared(self):
        self.mirror(PAGE + MIB)
        for text in (f"{PAGE}-", f"0-{PAGE - 1}"):
            self.assertTrue(self.get(text).is_complete)
        self.registry.push("copy", Image("ranges", [PAGE + MIB]))
        self.target = self.target.replace("/app/", "/copy/")
        self.assertEqual(self.registry.downloads_during(lambda: self.assert_same(self.get().body, self.content)), [])

    def test_several_ranges_get_their_own_parts(self):
        self.mirror(3 * PAGE + MIB)
        size = len(self.content)

        def check(spans):
            text = ", ".join(f"{start}-{end - 1}" for start, end in spans)
            expected = [(f"bytes {start}-{end - 1}/{size}", self.content[start:end]) for start, end in spans]
            self.assertTrue(self.parts(self.get(text)) == expected)

        unordered = [(size - 5, size), (0, 1000), (1000, 1001), (50_000, 200_000)]
        self.assertLess(self.registry.cost(lambda: check(unordered)), 2 * PAGE)
        check([(PAGE - 5, PAGE + 5), (2 * PAGE, 2 * PAGE + 1)])
        until(lambda: self.get("0-0").headers["X-Cache"] == "HIT", "the layer is cached")
        check([(at * 20_000, at * 20_000 + 3) for at in range(1024)])

        self.assertEqual(self.get(",".join(["0-0"] * 1025)).status, 400)
        self.assertEqual(self.get(f"{size}-,{size + 5}-").status, 416)
        response = self.get(f"5-9,{size}-")
        self.assertEqual((response.headers["Content-Range"], response.body), (f"bytes 5-9/{size}", self.content[5:10]))

    def test_a_corrupt_layer_cannot_be_assembled_from_one_request(self):
        self.mirror(MIB)
        with self.registry.corrupt(self.digest, 100), self.assert_rejects():
            response = self.get("0-999,1000-")
        self.assertFalse(response.status == 206 and response.is_complete)

    def test_a_blobs_location_is_its_own_url_behind_any_ingress(self):
        self.mirror(10)
        self.target += f"?ns={self.registry.address}"
        url = f"https://ingress.test/mirror{self.target}"
        (location,) = self.get().headers.get_all("Location", [])
        self.assertEqual(urljoin(url, location), url)
