"""The parts of `benchmarks/builds`: `build` compiles, `rows` lists the work, `side` runs it, and `verdict` judges."""
