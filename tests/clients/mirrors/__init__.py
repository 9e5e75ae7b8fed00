"""Tests of the mirrors with real clients, and the local upstreams that they use.

- `system`: processes, ports and waiting;
- `server`: HTTP servers that record requests, limit their rate and go down on demand;
- `hub`: a Hugging Face hub, with the limits of the public one;
- `images`, `registry`: container images, and Debian's docker-registry with a token server;
- `clients`: huggingface_hub, skopeo, containerd, Ollama and plain HTTP;
- `models`: small models for transformers and Ollama, and the hubs that their clients need;
- `cache`: `infinicache up` with mirrors;
- `case`, `test_*`: the tests, which `tests/e2e/mirrors.rs` runs.

From `tests/clients`, `python3 -m mirrors` serves the upstreams until it is interrupted, and
`python3 -m unittest mirrors.test_hub` runs tests.
"""
