"""The parts of benchmarks/valkey. Each has `ROWS`, and `measure`, which yields their results."""
