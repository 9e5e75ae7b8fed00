"""Tests of the CSI plug-in without a cluster, with real mounts and a real cache.

- `kubelet`: starts the plug-in, and calls it through curl;
- `cluster`: the Kubernetes API and a Service, in a network of their own;
- `case`, `test_*`: the tests, which `tests/e2e/volumes.rs` runs.

From `tests/clients`, `python3 -m volumes test_calls` runs tests. `tests/cluster/run mounted` uses real kubelets.
"""
