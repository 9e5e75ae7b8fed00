"""The parts of tests/measure/valkey. Each has `ROWS`, and `measure`, which yields their results."""
